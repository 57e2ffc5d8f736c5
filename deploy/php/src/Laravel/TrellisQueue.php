<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Closure;
use Illuminate\Queue\BeanstalkdQueue;
use Pheanstalk\Exception\ServerInternalErrorException;
use Trellis\Limits;
use Trellis\Log;

/**
 * Laravel's beanstalkd queue, except that no dispatch leaves its connection out of step, and that an unavailable
 * queue does not keep a worker from its other queues.
 */
final class TrellisQueue extends BeanstalkdQueue
{
    private ?Log $log = null;

    public function pop(mixed $queue = null): ?TrellisJob
    {
        $this->log ??= new Log(fn (string $message) => logger()->error($message));
        $name = $this->getQueue($queue);
        try {
            $job = parent::pop($queue);
        } catch (ServerInternalErrorException) {
            // After an exception, a worker with `--queue=a,b` starts again at `a`, and would never ask `b`.
            $this->log->once($name, 'unavailable', "the queue $name is unavailable; see `trellis status`");
            return null;
        }
        $this->log->resolve($name);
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
