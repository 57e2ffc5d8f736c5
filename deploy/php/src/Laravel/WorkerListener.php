<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Closure;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Foundation\Bootstrap\HandleExceptions;
use Illuminate\Queue\Events\JobExceptionOccurred;
use Illuminate\Queue\Events\JobFailed;
use Illuminate\Queue\Events\JobProcessed;
use Illuminate\Queue\Events\JobProcessing;
use Illuminate\Queue\Events\JobTimedOut;
use Illuminate\Queue\Events\Looping;
use Illuminate\Queue\TimeoutExceededException;
use Throwable;
use Trellis\Client;
use Trellis\FatalError;
use Trellis\Log;
use Trellis\Report;
use Trellis\Servers;
use Trellis\Shutdown;
use WeakMap;

/** Converts a worker's tubes, reports its failures, and postpones a job that ends it. */
final class WorkerListener
{
    private readonly Log $log;
    /** @var array<string, Client> By the name of the connection. */
    private array $clients = [];
    private readonly Servers $servers;
    private readonly Shutdown $shutdown;
    /** The job from Trellis that the worker has started last, unless it has returned. */
    private ?Job $current = null;
    /** @var WeakMap<Job, int> Read when the job starts, because another worker may have it by the time it fails. */
    private readonly WeakMap $attempts;

    public function __construct()
    {
        $this->log = new Log(fn (string $message) => logger()->error($message));
        $this->servers = new Servers($this->log);
        $this->shutdown = new Shutdown(HandleExceptions::class, $this->afterFatalError(...));
        $this->attempts = new WeakMap();
    }

    public function betweenJobs(Looping $event): void
    {
        $this->flush();
        $connection = Connections::source((string) $event->connectionName);
        $this->guard($connection, 'could not convert a tube', function (Client $client) use ($event): void {
            $client->converter->retryFailed();
            foreach (array_filter(explode(',', (string) $event->queue)) as $queue) {
                $client->converter->convertIfNew($queue);
            }
        });
    }

    public function beforeJob(JobProcessing $event): void
    {
        $job = $event->job;
        // The event names the worker's connection, which can be a `failover` connection.
        $connection = $job->getConnectionName();
        $this->guard($connection, 'could not watch for fatal errors', function () use ($job): void {
            $this->current = $job;
            $this->shutdown->watch();
        });
        $this->guard($connection, 'could not read an attempt', fn () => $this->attempts[$job] = $job->attempts());
        // `queue:work --once` and `queue:listen` do not raise the event `Looping`.
        $this->guard($connection, 'could not convert a tube', function (Client $client) use ($job): void {
            if ($client->converter->isDue($job->getQueue())) {
                $this->withoutTimeout(fn () => $client->converter->convertIfDue($job->getQueue()));
            }
        });
        $this->guard($connection, 'could not update failed_jobs', fn () => $this->forgetFailure($job));
    }

    public function afterJob(JobProcessed $event): void
    {
        // A job can run others through the connection `sync`.
        if ($event->job === $this->current) {
            $this->current = null;
        }
    }

    public function afterFailure(JobFailed|JobExceptionOccurred|JobTimedOut $event): void
    {
        $job = $event->job;
        $this->guard($job->getConnectionName(), 'lost a report', function (Client $client) use ($event, $job): void {
            // A report would mark a deleted job as failed. A released one has ended its attempt already.
            if ($job->isDeletedOrReleased() && !$event instanceof JobFailed) {
                return;
            }
            $report = self::describe($event->exception ?? TimeoutExceededException::forJob($job));
            // At `JobFailed`, Laravel has deleted the job, but has not yet written it to `failed_jobs`.
            $send = $event instanceof JobFailed ? $client->reportOrDefer(...) : $client->report(...);
            $this->withoutTimeout(fn () => $this->report($job, $report, $send));
        });
    }

    /**
     * After a timeout or a fatal error, the end of the connection would return the job at once, and it would end the
     * next worker too. With Redis, it waits for `retry_after`.
     */
    public function beforeExit(): void
    {
        $job = $this->unfinishedJob();
        if ($job !== null) {
            $release = fn () => $job->release(Connections::retryAfter($job->getConnectionName()));
            $this->log->guard('could not postpone a job', $release);
        }
        $this->flush();
    }

    public function flush(): void
    {
        foreach ($this->clients as $client) {
            $this->log->guard('lost a report', $client->flush(...));
        }
    }

    private function afterFatalError(FatalError $error): void
    {
        // Laravel's handler for the timeout would give up on the job, or kill the worker before the release.
        $this->withoutTimeout(function () use ($error): void {
            $job = $this->unfinishedJob();
            if ($job !== null) {
                $this->guard($job->getConnectionName(), 'lost a report', function (Client $client) use ($job, $error) {
                    $this->report($job, self::describe($error), $client->report(...));
                });
            }
            $this->beforeExit();
        });
    }

    /** @param Closure(string, string, ?int, Report): void $send */
    private function report(Job $job, Report $report, Closure $send): void
    {
        if ($this->servers->acceptsReports(Connections::address($job->getConnectionName()))) {
            $send($job->getQueue(), (string) $job->getJobId(), $this->attempts[$job] ?? null, $report);
        }
    }

    private function unfinishedJob(): ?Job
    {
        $job = $this->current;
        return $job === null || $job->isDeletedOrReleased() || $job->hasFailed() ? null : $job;
    }

    private static function describe(Throwable $error): Report
    {
        return new Report(class_basename(get_debug_type($error)), $error, root: base_path());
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
