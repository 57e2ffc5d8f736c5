<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Contracts\Events\Dispatcher;
use Illuminate\Queue\Events\JobExceptionOccurred;
use Illuminate\Queue\Events\JobFailed;
use Illuminate\Queue\Events\JobProcessed;
use Illuminate\Queue\Events\JobProcessing;
use Illuminate\Queue\Events\JobTimedOut;
use Illuminate\Queue\Events\Looping;
use Illuminate\Queue\Events\WorkerStopping;
use Illuminate\Queue\QueueManager;
use Illuminate\Support\ServiceProvider;

/** Laravel discovers this provider through composer.json. */
final class TrellisServiceProvider extends ServiceProvider
{
    public function register(): void
    {
        $this->mergeConfigFrom(__DIR__ . '/../../config/trellis.php', 'trellis');
        $this->app->singleton(WorkerListener::class);
        $this->callAfterResolving('queue', function (mixed $manager): void {
            // A test can replace the manager with a fake.
            if ($manager instanceof QueueManager) {
                Connector::install($manager);
            }
        });
    }

    public function boot(Dispatcher $events): void
    {
        $events->listen(Looping::class, [WorkerListener::class, 'betweenJobs']);
        $events->listen(JobProcessing::class, [WorkerListener::class, 'beforeJob']);
        $events->listen(JobProcessed::class, [WorkerListener::class, 'afterJob']);
        $failures = [JobFailed::class, JobExceptionOccurred::class, JobTimedOut::class];
        $events->listen($failures, [WorkerListener::class, 'afterFailure']);
        $events->listen(WorkerStopping::class, [WorkerListener::class, 'beforeExit']);
        // `queue:work --once` does not raise that event.
        $this->app->terminating(fn (WorkerListener $listener) => $listener->flush());
        $this->commands([CheckCommand::class]);
    }
}
