<?php

declare(strict_types=1);

namespace Trellis\Api;

use Trellis\Settings;

/** Unlike PHP's streams, cURL limits the duration of the whole request. */
final class CurlHttp implements Http
{
    private const CONNECT_MS = 1000;

    public function __construct(private readonly Settings $settings)
    {
    }

    public function post(string $url, string $path, string $json, float $seconds): Response
    {
        $headers = ['Content-Type: application/json', 'Expect:'];
        if ($this->settings->token !== '') {
            $headers[] = "Authorization: Bearer {$this->settings->token}";
        }
        $request = curl_init($url . $path);
        curl_setopt_array($request, [
            CURLOPT_POSTFIELDS => $json,
            CURLOPT_HTTPHEADER => $headers,
            CURLOPT_CONNECTTIMEOUT_MS => self::CONNECT_MS,
            // A timeout of 0 would mean no limit.
            CURLOPT_TIMEOUT_MS => max(1, (int) ($seconds * 1000)),
            // Both frameworks use SIGALRM themselves.
            CURLOPT_NOSIGNAL => true,
            // With `http_proxy` in the environment, cURL would send the token to the application's outbound proxy.
            CURLOPT_PROXY => '',
            CURLOPT_RETURNTRANSFER => true,
        ]);
        if ($this->settings->caFile !== '') {
            curl_setopt($request, CURLOPT_CAINFO, $this->settings->caFile);
        }
        $text = curl_exec($request);
        if (!is_string($text)) {
            return Response::missing("$url: " . curl_error($request));
        }
        return Response::parse($url, curl_getinfo($request, CURLINFO_RESPONSE_CODE), $text);
    }
}
