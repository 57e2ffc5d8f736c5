<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Closure;
use Illuminate\Queue\BeanstalkdQueue;
use Trellis\Limits;

/** Laravel's beanstalkd queue, except that no dispatch leaves its connection out of step. */
final class TrellisQueue extends BeanstalkdQueue
{
    public function pop(mixed $queue = null): ?TrellisJob
    {
        $job = parent::pop($queue);
        if ($job === null) {
            return null;
        }
        $reserved = $job->getPheanstalkJob();
        return new TrellisJob($this->container, $this->pheanstalk, $reserved, $this->connectionName, $job->getQueue());
    }

    protected function secondsUntil(mixed $delay): int
    {
        return Limits::delay((int) parent::secondsUntil($delay));
    }

    protected function enqueueUsing(mixed $job, mixed $payload, mixed $queue, mixed $delay, mixed $callback): mixed
    {
        $put = fn (mixed ...$arguments) => self::holdTimeout(fn () => $callback(...$arguments));
        return parent::enqueueUsing($job, $payload, $queue, $delay, $put);
    }

    /** Laravel handles a timeout with commands on this connection, so it must wait for the reply to a dispatch. */
    private static function holdTimeout(Closure $put): mixed
    {
        if (!function_exists('pcntl_sigprocmask')) {
            return $put();
        }
        $blocked = [];
        pcntl_sigprocmask(SIG_BLOCK, [SIGALRM], $blocked);
        try {
            return $put();
        } finally {
            if (!in_array(SIGALRM, $blocked, true)) {
                pcntl_sigprocmask(SIG_UNBLOCK, [SIGALRM]);
            }
        }
    }
}
