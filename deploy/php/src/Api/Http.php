<?php

declare(strict_types=1);

namespace Trellis\Api;

/** Sends one request to one node. */
interface Http
{
    public function post(string $url, string $path, string $json, float $seconds): Response;
}
