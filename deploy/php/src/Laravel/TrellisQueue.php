<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Queue\BeanstalkdQueue;
use Pheanstalk\Exception\ServerInternalErrorException;
use Trellis\Limits;
use Trellis\Log;
use Trellis\Signals;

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

    /** @param array<string, mixed> $options */
    public function pushRaw(mixed $payload, mixed $queue = null, array $options = []): mixed
    {
        return Signals::deferDuring(fn () => parent::pushRaw($payload, $queue, $options));
    }

    protected function secondsUntil(mixed $delay): int
    {
        return Limits::delay((int) parent::secondsUntil($delay));
    }

    /** A signal handler that dispatched between this `use` and its `put` would send the job to its own queue. */
    protected function enqueueUsing(mixed $job, mixed $payload, mixed $queue, mixed $delay, mixed $callback): mixed
    {
        $put = fn (mixed ...$arguments) => Signals::deferDuring(fn () => $callback(...$arguments));
        return parent::enqueueUsing($job, $payload, $queue, $delay, $put);
    }
}
