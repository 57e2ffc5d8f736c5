<?php

declare(strict_types=1);

namespace Trellis\Tests;

use Trellis\Api\Http;
use Trellis\Api\Response;
use Trellis\Clock;

/** Nodes with fixed answers, and a clock that advances only while a request waits for a frozen node. */
final class FakeCluster extends Clock implements Http
{
    public const URLS = 'http://a,http://b,http://c';

    public float $now = 0.0;
    /** @var list<string> */
    public array $frozen = [];
    /** @var list<string> */
    public array $requests = [];
    /** @var array<string, array{int, string}> The status and body by URL, or by the last segment of the path. */
    public array $answers = [
        'convert' => [200, '{"converted": false}'],
        'report' => [204, ''],
        'supersede' => [204, ''],
        'settle' => [200, '{"results": {}}'],
    ];

    public function seconds(): float
    {
        return $this->now;
    }

    public function freeze(): void
    {
        $this->frozen = explode(',', self::URLS);
    }

    public function refuse(string $action, int $status, string $code): void
    {
        $this->answers[$action] = [$status, json_encode(['code' => $code, 'detail' => 'refused'])];
    }

    public function post(string $url, string $path, string $json, float $seconds): Response
    {
        $this->requests[] = $url . $path;
        if (in_array($url, $this->frozen, true)) {
            $this->now += $seconds;
            return Response::missing("$url: timed out");
        }
        $answer = $this->answers[$url] ?? $this->answers[basename(parse_url($path, PHP_URL_PATH))];
        return Response::parse($url, ...$answer);
    }
}
