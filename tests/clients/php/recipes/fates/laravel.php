<?php

// Dispatches the jobs of the table of fates, and records what Laravel says about them.

use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Queue\Queueable;
use Illuminate\Queue\Events\{JobProcessed, JobProcessing};
use Illuminate\Support\Facades\{Artisan, Queue};

abstract class Fate implements ShouldQueue
{
    use Queueable;

    public function handle(): void
    {
        attempt($this, $this->release(...), fn (int $seconds) => Queue::later($seconds, new Success()));
    }
}

require __DIR__ . '/jobs.php';

Queue::before(fn (JobProcessing $event) => journal($event->job->resolveName(), 'started'));
Queue::after(fn (JobProcessed $event) => journal($event->job->resolveName(), $event->job->isReleased() ? 'postponed' : 'succeeded'));

Artisan::command('fates:send {name} {connection?}', function (string $name, ?string $connection = null): void {
    Queue::connection($connection)->push(new $name());
});
Artisan::command('fates:failed', function (): void {
    foreach (app('queue.failer')->all() as $job) {
        $this->line(json_decode($job->payload)->displayName);
    }
});
