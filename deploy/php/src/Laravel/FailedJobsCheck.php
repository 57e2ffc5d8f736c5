<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Queue\Failed\NullFailedJobProvider;
use Throwable;
use Trellis\Check\Findings;
use Trellis\Check\Verdict;

/** Checks that Laravel has a place for the jobs that it gives up on. */
final class FailedJobsCheck
{
    public static function run(Findings $findings): void
    {
        try {
            $provider = app('queue.failer');
            $provider->find('0');
        } catch (Throwable $error) {
            $cause = ($error->getPrevious() ?? $error)->getMessage();
            $fix = 'Run `php artisan make:queue-failed-table` and `php artisan migrate`, or correct config/queue.php';
            $findings->add(Verdict::Problem, 'failures', "Laravel cannot read failed_jobs: $cause. $fix");
            return;
        }
        if ($provider instanceof NullFailedJobProvider) {
            $text = 'Laravel keeps no failed jobs. Set the driver of `failed` in config/queue.php to database-uuids';
            $findings->add(Verdict::Warning, 'failures', $text);
        }
    }
}
