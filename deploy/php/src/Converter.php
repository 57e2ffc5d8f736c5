<?php

declare(strict_types=1);

namespace Trellis;

use Trellis\Api\Nodes;
use Trellis\Api\Path;

/** Converts each tube of a worker, and repeats the conversions that have failed. */
final class Converter
{
    private const REQUEST_SECONDS = 2.0;
    private const SLOW_SECONDS = 0.5;
    private const RETRY_SECONDS = 30.0;
    /** These refusals last until an operator acts, and each can add a line to the audit log. */
    private const LASTING_REFUSALS = ['conversion_limit', 'no_token', 'not_allowed'];
    private const REFUSED_RETRY_SECONDS = 300.0;
    /** A restore or an operator can remove a queue, after which the next job creates a plain tube. */
    private const CONFIRM_SECONDS = 300.0;

    /** @var array<string, float> When each queue was last known to exist. */
    private array $converted = [];
    /** @var array<string, float> The time of the next attempt for each unconverted tube. */
    private array $retryAt = [];
    /** After a slow failure, all tubes wait. A worker with ten tubes would otherwise wait ten times. */
    private float $pausedUntil = 0.0;

    public function __construct(
        private readonly Settings $settings,
        private readonly Nodes $nodes,
        private readonly Clock $clock,
        private readonly Log $log,
    ) {
    }

    public function convertIfNew(string $queue): void
    {
        if (!isset($this->converted[$queue])) {
            $this->convertIfDue($queue);
        }
    }

    public function isDue(string $queue): bool
    {
        $isRecent = $this->clock->seconds() < ($this->converted[$queue] ?? -INF) + self::CONFIRM_SECONDS;
        return !$isRecent && !isset($this->retryAt[$queue]) && !$this->settings->excludes($queue);
    }

    /** Call this only before a job, so that an idle worker does not bring back a deleted queue. */
    public function convertIfDue(string $queue): void
    {
        if ($this->isDue($queue)) {
            $this->convert($queue);
        }
    }

    /** Call this between jobs, so that it takes none of a job's time to run. */
    public function retryFailed(): void
    {
        // The longest wait comes first, so that the tubes of an unavailable shard cannot block the others.
        asort($this->retryAt);
        foreach ($this->retryAt as $queue => $time) {
            if ($time <= $this->clock->seconds()) {
                // PHP turns a key such as "7" into an integer.
                $this->convert((string) $queue);
            }
        }
    }

    /** Notes that a queue has been deleted, and must be converted again. */
    public function forget(string $queue): void
    {
        unset($this->converted[$queue]);
    }

    private function convert(string $queue): void
    {
        $start = $this->clock->seconds();
        if ($start < $this->pausedUntil) {
            $this->retryAt[$queue] ??= $start;
            return;
        }
        $response = $this->nodes->post(Path::queue($queue) . '/convert', '', self::REQUEST_SECONDS);
        if ($response->isSuccess()) {
            $this->converted[$queue] = $start;
            unset($this->retryAt[$queue]);
            $this->log->resolve("convert $queue");
            if ($response->objection() !== null) {
                $this->log->once("settings $queue", $response->objection(), $response->objection());
            }
            return;
        }
        $now = $this->clock->seconds();
        $isLasting = in_array($response->code(), self::LASTING_REFUSALS, true);
        $this->retryAt[$queue] = $now + ($isLasting ? self::REFUSED_RETRY_SECONDS : self::RETRY_SECONDS);
        if ($now - $start > self::SLOW_SECONDS) {
            $this->pausedUntil = $now + self::RETRY_SECONDS;
        }
        $message = "could not convert the tube $queue (run trellis:check): $response->description";
        $this->log->once("convert $queue", $response->cause(), $message);
    }
}
