<?php

namespace App\Providers;

use Closure;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\Events\{JobExceptionOccurred, JobFailed, JobProcessing, JobTimedOut};
use Illuminate\Queue\TimeoutExceededException;
use Illuminate\Support\Facades\{Event, Http, Log};
use Illuminate\Support\ServiceProvider;
use RuntimeException;
use Throwable;

class TrellisServiceProvider extends ServiceProvider
{
    public function boot(): void
    {
        $this->listen([JobFailed::class, JobExceptionOccurred::class, JobTimedOut::class], 'lost a report', $this->report(...));
        $this->listen([JobProcessing::class], 'could not update failed_jobs', $this->forgetFailure(...));
    }

    /** Listens only to connections that have the setting `trellis`, and lets no exception reach the worker. */
    private function listen(array $events, string $problem, Closure $listener): void
    {
        Event::listen($events, function (object $event) use ($problem, $listener): void {
            try {
                if ($trellis = config("queue.connections.$event->connectionName.trellis")) {
                    $listener($event, $trellis);
                }
            } catch (Throwable $error) {
                rescue(fn () => Log::error("Trellis: $problem for job {$event->job->getJobId()}: {$error->getMessage()}"), report: false);
            }
        });
    }

    private function report(JobFailed|JobExceptionOccurred|JobTimedOut $event, array $trellis): void
    {
        // A report would mark a deleted job as failed, and could blame the next attempt of a released one.
        if ($event->job->isDeletedOrReleased() && !$event instanceof JobFailed) {
            return;
        }
        $error = $event->exception ?? TimeoutExceededException::forJob($event->job);
        $this->send($trellis, $event->job, array_map(fn (string $text): string => mb_scrub(substr($text, 0, 8192)), [
            'error' => class_basename($error) . ': ' . $error->getMessage(),
            'trace' => "{$error->getFile()}:{$error->getLine()}\n{$error->getTraceAsString()}",
        ]));
    }

    private function send(array $trellis, Job $job, array $report): void
    {
        $path = '/v1/queues/' . rawurlencode($job->getQueue()) . "/messages/{$job->getJobId()}/report";
        $headers = empty($trellis['token']) ? [] : ['Authorization' => "Bearer {$trellis['token']}"];
        $problems = [];
        foreach (explode(',', $trellis['urls']) as $url) {
            try {
                $response = Http::connectTimeout(1)->timeout(2)->withoutRedirecting()->withHeaders($headers)
                    ->post(trim($url, ' /') . $path, $report);
                if ($response->successful()) {
                    return;
                }
                $problems[] = "$url: HTTP {$response->status()} {$response->body()}";
            } catch (Throwable $error) {
                $problems[] = "$url: {$error->getMessage()}";
            }
        }
        throw new RuntimeException(implode('; ', $problems));
    }

    /** After a retry in Trellis, the job's old row would let `queue:retry` run it again. */
    private function forgetFailure(JobProcessing $event): void
    {
        // The legacy driver `database` has numeric IDs, and MySQL would take the UUID "7c9e…" for row 7.
        if (config('queue.failed.driver') === 'database-uuids' && $uuid = $event->job->uuid()) {
            $this->app->make('queue.failer')->forget($uuid);
        }
    }
}
