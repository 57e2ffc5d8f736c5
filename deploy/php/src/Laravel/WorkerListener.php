<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Closure;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\Events\JobExceptionOccurred;
use Illuminate\Queue\Events\JobFailed;
use Illuminate\Queue\Events\JobProcessing;
use Illuminate\Queue\Events\JobTimedOut;
use Illuminate\Queue\Events\Looping;
use Illuminate\Queue\TimeoutExceededException;
use Trellis\Client;
use Trellis\Log;
use Trellis\Report;

/** Converts a worker's tubes and reports its failures. */
final class WorkerListener
{
    private readonly Log $log;
    /** @var array<string, Client> By the name of the connection. */
    private array $clients = [];

    public function __construct()
    {
        $this->log = new Log(fn (string $message) => logger()->error($message));
    }

    public function betweenJobs(Looping $event): void
    {
        $this->flush();
        $this->guard($event->connectionName, 'could not convert a tube', function (Client $client) use ($event): void {
            $client->converter->retryFailed();
            foreach (array_filter(explode(',', (string) $event->queue)) as $queue) {
                $client->converter->convertIfNew($queue);
            }
        });
    }

    public function beforeJob(JobProcessing $event): void
    {
        $job = $event->job;
        $connection = $event->connectionName;
        // `queue:work --once` and `queue:listen` do not raise the event `Looping`.
        $this->guard($connection, 'could not convert a tube', function (Client $client) use ($job): void {
            if ($client->converter->isDue($job->getQueue())) {
                $this->withoutTimeout(fn () => $client->converter->convertIfDue($job->getQueue()));
            }
        });
        $this->guard($connection, 'could not update failed_jobs', fn () => $this->forgetFailure($job));
    }

    public function afterFailure(JobFailed|JobExceptionOccurred|JobTimedOut $event): void
    {
        $job = $event->job;
        $this->guard($event->connectionName, 'lost a report', function (Client $client) use ($event, $job): void {
            // A report would mark a deleted job as failed, and could blame the next attempt of a released one.
            if ($job->isDeletedOrReleased() && !$event instanceof JobFailed) {
                return;
            }
            $error = $event->exception ?? TimeoutExceededException::forJob($job);
            $report = new Report(class_basename(get_debug_type($error)), $error);
            // At `JobFailed`, Laravel has deleted the job, but has not yet written it to `failed_jobs`.
            $send = $event instanceof JobFailed ? $client->reportOrDefer(...) : $client->report(...);
            $this->withoutTimeout(fn () => $send($job->getQueue(), (string) $job->getJobId(), $report));
        });
    }

    public function flush(): void
    {
        foreach ($this->clients as $client) {
            $this->log->guard('lost a report', $client->flush(...));
        }
    }

    /** @param Closure(Client): mixed $action Runs only if the connection leads to Trellis. */
    private function guard(?string $connection, string $problem, Closure $action): void
    {
        $this->log->guard($problem, function () use ($connection, $action): void {
            $settings = Connections::settings((string) $connection);
            if ($settings !== null) {
                $action($this->clients[$connection] ??= new Client($settings, $this->log));
            }
        });
    }

    /** After a retry in Trellis, the job's old row would let `queue:retry` run it again. */
    private function forgetFailure(Job $job): void
    {
        // The legacy driver `database` has numeric IDs, and MySQL would take the UUID "7c9e…" for row 7.
        if (config('queue.failed.driver') === 'database-uuids' && $job->uuid() !== null) {
            app('queue.failer')->forget($job->uuid());
        }
    }

    /** Suspends the job's timeout, so that a slow API cannot make Laravel kill the worker. */
    private function withoutTimeout(Closure $request): void
    {
        $secondsLeft = function_exists('pcntl_alarm') ? pcntl_alarm(0) : 0;
        try {
            $request();
        } finally {
            if ($secondsLeft > 0) {
                pcntl_alarm($secondsLeft);
            }
        }
    }
}
