<?php

declare(strict_types=1);

namespace Trellis\Api;

use Trellis\Clock;
use Trellis\Settings;

/** Sends a request to one node after another, within a time limit. */
final class Nodes
{
    /** The share of the time that one node gets. Two frozen nodes of five then leave time for a third. */
    private const NODE_SHARE = 0.4;
    /** A single URL is usually a load balancer, which can pick another node for the next attempt. */
    private const ATTEMPTS_MIN = 3;

    /** The index of the URL to try first. It stays at a working node, so a frozen one delays one request. */
    private int $current = 0;

    public function __construct(
        private readonly Settings $settings,
        private readonly Http $http,
        private readonly Clock $clock,
    ) {
    }

    /** If no node gives a final answer, the result has the last status received and describes every attempt. */
    public function post(string $path, string $json, float $seconds): Response
    {
        $problem = $this->settings->problem();
        if ($problem !== null) {
            return Response::missing($problem);
        }
        $count = count($this->settings->urls);
        $deadline = $this->clock->seconds() + $seconds;
        $answer = Response::missing('');
        $problems = [];
        $attempts = $count;
        for ($tried = 0; $tried < $attempts && $this->clock->seconds() < $deadline; $tried++) {
            $limit = min($seconds * self::NODE_SHARE, $deadline - $this->clock->seconds());
            $response = $this->http->post($this->settings->urls[$this->current], $path, $json, $limit);
            if ($response->isFinal()) {
                return $response;
            }
            if ($response->status !== 0) {
                $answer = $response;
            }
            if ($response->isUnavailable()) {
                $attempts = max($count, self::ATTEMPTS_MIN);
            }
            $problems[] = $response->description;
            $this->current = ($this->current + 1) % $count;
        }
        return new Response($answer->status, $answer->body, implode('; ', array_unique($problems)));
    }
}
