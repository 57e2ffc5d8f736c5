<?php

declare(strict_types=1);

namespace Trellis\Api;

/** The paths of the HTTP API. */
final class Path
{
    public static function queue(string $queue): string
    {
        return '/v1/queues/' . rawurlencode($queue);
    }

    public static function job(string $queue, string $id): string
    {
        return self::queue($queue) . '/messages/' . rawurlencode($id);
    }

    public static function report(string $queue, string $id, ?int $attempt): string
    {
        return self::job($queue, $id) . '/report' . ($attempt === null ? '' : "?attempt=$attempt");
    }
}
