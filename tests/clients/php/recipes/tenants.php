<?php

// Queues each kind of job that Laravel wraps, each for a tenant of its own, and prints the tenants in the bodies.

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Broadcasting\ShouldBroadcast;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Support\Facades\{Artisan, Context, Event, Mail, Notification, Queue};

final class Ordered implements ShouldBroadcast
{
    public string $tenantId = 'event';

    public function broadcastOn(): array
    {
        return [];
    }
}

final class Ship implements ShouldQueue
{
    public function handle(): void
    {
    }
}

final class Receipt extends Illuminate\Mail\Mailable
{
    public string $tenantId = 'mail';
}

final class Reminder extends Illuminate\Notifications\Notification implements ShouldQueue
{
    use Queueable;

    public function __construct(public ?string $tenantId = null)
    {
    }

    public function via(): array
    {
        return ['mail'];
    }
}

Artisan::command('tenants:wrapped', function (): void {
    config(['queue.connections.beanstalkd.queue' => 'wrapped', 'queue.connections.beanstalkd.block_for' => 0]);
    Step::dispatch('none');
    Context::add('tenant_id', 'current');
    Event::listen(Ordered::class, Ship::class);
    event(new Ordered());
    Mail::queue(new Receipt());
    $recipient = (new User())->forceFill(['tenantId' => 7]);
    Notification::send($recipient, new Reminder('notification'));
    Notification::send($recipient, new Reminder());
    dispatch(static fn () => null);
    Step::dispatch('own', null, 'job');
    Context::add('tenant_id', (new User())->forceFill(['id' => 8, 'secret' => 'key']));
    Step::dispatch('model');
    Context::add('tenant_id', new stdClass());
    Step::dispatch('invalid');
    while ($job = Queue::pop()) {
        $this->output->write(($job->payload()['tenant_id'] ?? '-') . ' ');
        $job->delete();
    }
});
