<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Queue\Jobs\BeanstalkdJob;
use Trellis\Limits;

/** Laravel's beanstalkd job, except that a release or a backoff accepts the same delays as a dispatch. */
final class TrellisJob extends BeanstalkdJob
{
    public function release(mixed $delay = 0): void
    {
        parent::release(Limits::delay((int) $this->secondsUntil($delay)));
    }
}
