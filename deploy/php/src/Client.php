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

    public readonly Converter $converter;
    private readonly Nodes $nodes;
    private float $outageUntil = 0.0;

    public function __construct(
        Settings $settings,
        private readonly Log $log,
        ?Http $http = null,
        private readonly Clock $clock = new Clock(),
    ) {
        $this->nodes = new Nodes($settings, $http ?? new CurlHttp($settings), $clock);
        $this->converter = new Converter($settings, $this->nodes, $clock, $log);
    }

    public function report(string $queue, string $id, Report $report): void
    {
        $response = $this->send(Path::job($queue, $id) . '/report', $report->json());
        if ($response->code() === 'queue_not_found') {
            $this->converter->forget($queue);
        }
    }

    /** Tells Trellis that the work of a failed job has been done elsewhere. */
    public function supersede(string $queue, string $id): void
    {
        $this->send(Path::job($queue, $id) . '/supersede', '');
    }

    private function send(string $path, string $json): Response
    {
        $start = $this->clock->seconds();
        $isOutage = $start < $this->outageUntil;
        $response = $this->nodes->post($path, $json, $isOutage ? self::OUTAGE_REPORT_SECONDS : self::REPORT_SECONDS);
        $now = $this->clock->seconds();
        if ($response->isFinal()) {
            $this->outageUntil = 0.0;
        } elseif (!$isOutage && $now - $start > self::OUTAGE_REPORT_SECONDS) {
            $this->outageUntil = $now + self::OUTAGE_SECONDS;
        }
        if (!$response->isSuccess()) {
            $this->log->error("lost a report to $path: $response->description");
        }
        return $response;
    }
}
