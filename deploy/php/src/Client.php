<?php

declare(strict_types=1);

namespace Trellis;

use Trellis\Api\CurlHttp;
use Trellis\Api\Http;
use Trellis\Api\Nodes;
use Trellis\Api\Path;
use Trellis\Api\Response;

/** What one worker tells one cluster. A failed request is logged, and is no exception. */
final class Client
{
    /** Long enough for the election of a leader. */
    private const REPORT_SECONDS = 5.0;
    /** During an outage, reports are still sent so that its end is noticed at once, but they wait less. */
    private const OUTAGE_REPORT_SECONDS = 0.5;
    private const OUTAGE_SECONDS = 30.0;
    private const BRIEF_REPORT_SECONDS = 1.0;

    public readonly Converter $converter;
    private readonly Nodes $nodes;
    private float $outageUntil = 0.0;
    /** @var list<array{string, string, string}> The queue, path and body of each request that waits for `flush`. */
    private array $deferred = [];

    public function __construct(
        Settings $settings,
        private readonly Log $log,
        ?Http $http = null,
        private readonly Clock $clock = new Clock(),
    ) {
        $this->nodes = new Nodes($settings, $http ?? new CurlHttp($settings), $clock);
        $this->converter = new Converter($settings, $this->nodes, $clock, $log);
    }

    /** `$attempt` is the job's `reserves` when the worker received it. Without it, the report is for the latest one. */
    public function report(string $queue, string $id, ?int $attempt, Report $report): void
    {
        $this->send($queue, Path::report($queue, $id, $attempt), $report->json());
    }

    /**
     * Waits only briefly, and otherwise leaves the report to `flush`. Use this only if the ID gets no further attempt,
     * because Trellis then ignores the report.
     */
    public function reportOrDefer(string $queue, string $id, ?int $attempt, Report $report): void
    {
        $path = Path::report($queue, $id, $attempt);
        $json = $report->json();
        if ($this->deferred === [] && !$this->isOutage()) {
            $response = $this->nodes->post($path, $json, self::BRIEF_REPORT_SECONDS);
            if ($response->isFinal()) {
                $this->handle($queue, $path, $response);
                return;
            }
        }
        $this->deferred[] = [$queue, $path, $json];
    }

    /** Tells Trellis at the next `flush` that the work of a failed job has been done elsewhere. */
    public function supersede(string $queue, string $id): void
    {
        $this->deferred[] = [$queue, Path::job($queue, $id) . '/supersede', ''];
    }

    /** Sends the deferred requests. Call this when the framework has finished with their jobs. */
    public function flush(): void
    {
        while ($this->deferred !== []) {
            $this->send(...array_shift($this->deferred));
        }
    }

    private function isOutage(): bool
    {
        return $this->clock->seconds() < $this->outageUntil;
    }

    private function send(string $queue, string $path, string $json): void
    {
        $start = $this->clock->seconds();
        $isOutage = $this->isOutage();
        $response = $this->nodes->post($path, $json, $isOutage ? self::OUTAGE_REPORT_SECONDS : self::REPORT_SECONDS);
        $now = $this->clock->seconds();
        if ($response->isFinal()) {
            $this->outageUntil = 0.0;
        } elseif (!$isOutage && $now - $start > self::OUTAGE_REPORT_SECONDS) {
            $this->outageUntil = $now + self::OUTAGE_SECONDS;
        }
        $this->handle($queue, $path, $response);
    }

    private function handle(string $queue, string $path, Response $response): void
    {
        if ($response->code() === 'queue_not_found') {
            $this->converter->forget($queue);
        }
        [$path] = explode('?', $path);
        // The last segment tells reports from other requests, which can succeed while reports fail.
        $subject = basename($path) . " $queue";
        if ($response->isSuccess()) {
            $this->log->resolve($subject);
            return;
        }
        $this->log->once($subject, $response->cause(), "lost a report to $path: $response->description");
    }
}
