<?php

// The jobs and commands of tests/dashboard/incidents.js. The file `behavior-QUEUE` says what the jobs of a queue do.

use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Queue\Queueable;
use Illuminate\Queue\Events\{JobProcessed, JobProcessing};
use Illuminate\Support\Facades\{Artisan, Queue};

class Task implements ShouldQueue
{
    use Queueable;

    public function __construct(public string $tenantId, public string $data)
    {
    }

    public function handle(): void
    {
        match (file_get_contents("behavior-{$this->job->getQueue()}")) {
            'succeed' => null,
            'sleep' => sleep(3),
            'throw' => throw new RuntimeException('the supplier is down'),
        };
    }
}

final class ImportRows extends Task
{
}

final class SyncCrm extends Task
{
    public int $maxExceptions = 1;

    public function retryUntil(): DateTimeInterface
    {
        return now()->addHour();
    }
}

// A deadline can then pass without a wait, and cannot pass too early on a slow machine.
if ($hours = (int) getenv('HOURS_AGO')) {
    Illuminate\Support\Carbon::setTestNow(now()->subHours($hours));
}

// The recipe asks for this setting if a worker serves several queues.
if (preg_grep('/^--queue=.*,/', $_SERVER['argv'])) {
    config(['queue.connections.beanstalkd.block_for' => 0]);
}

$journal = fn (string $line) => file_put_contents('journal', "$line\n", FILE_APPEND);
Queue::before(fn (JobProcessing $event) => $journal("{$event->job->getQueue()} started"));
Queue::after(fn (JobProcessed $event) => $journal("{$event->job->getQueue()} succeeded"));
Queue::looping(fn () => $journal(getmypid() . ' looped'));
Queue::createPayloadUsing(
    fn (string $connection, ?string $queue, array $payload): array => ['tenant_id' => $payload['data']['command']->tenantId ?? null],
);

Artisan::command('incidents:send {queue} {count} {--class=Task} {--bytes=2} {--tenant=acme}', function (string $queue, int $count): void {
    for ($sent = 0; $sent < $count; $sent++) {
        $data = bin2hex(random_bytes(intdiv((int) $this->option('bytes'), 2)));
        Queue::pushOn($queue, new ($this->option('class'))($this->option('tenant'), $data));
    }
});
Artisan::command('incidents:failed {queue}', function (string $queue): void {
    $this->line(json_encode(app('queue.failer')->ids($queue)));
});
