<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Queue\Jobs\BeanstalkdJob;
use Trellis\Limits;

/**
 * Laravel's beanstalkd job, except that a release or a backoff accepts the same delays as a dispatch, and that it asks
 * for its attempt only once.
 */
final class TrellisJob extends BeanstalkdJob
{
    private ?int $attempt = null;

    public function attempts(): int
    {
        return $this->attempt ??= parent::attempts();
    }

    public function release(mixed $delay = 0): void
    {
        parent::release(Limits::delay((int) $this->secondsUntil($delay)));
    }
}
