<?php

declare(strict_types=1);

namespace Trellis\Api;

/** The result of a request. Its status is 0 if there was no answer. */
final class Response
{
    /** @param array<mixed> $body */
    public function __construct(
        public readonly int $status,
        public readonly array $body,
        public readonly string $description,
    ) {
    }

    public static function missing(string $reason): self
    {
        return new self(0, [], $reason);
    }

    public static function parse(string $url, int $status, string $text): self
    {
        $decoded = json_decode($text, true);
        $body = is_array($decoded) ? $decoded : [];
        $detail = is_string($body['detail'] ?? null) ? ": {$body['detail']}" : '';
        return new self($status, $body, "$url: HTTP $status$detail");
    }

    /** Returns the API's error code, if any. */
    public function code(): ?string
    {
        return is_string($this->body['code'] ?? null) ? $this->body['code'] : null;
    }

    /** Returns what the failures of one kind have in common. */
    public function cause(): string
    {
        return "$this->status {$this->code()}";
    }

    /** Returns why an existing queue would drop jobs or keep no failures. */
    public function objection(): ?string
    {
        return is_string($this->body['objection'] ?? null) ? $this->body['objection'] : null;
    }

    /** A bare 200 is not enough, because a wrong URL can lead to any web server. */
    public function isSuccess(): bool
    {
        $hasResult = isset($this->body['converted']) || isset($this->body['results']);
        return $this->status === 204 || ($this->status === 200 && $hasResult);
    }

    public function isUnavailable(): bool
    {
        return $this->status === 0 || $this->status >= 500;
    }

    /** Whether every node would answer the same. Nodes can differ in their version, load and access file. */
    public function isFinal(): bool
    {
        $refusals = ['conversion_limit', 'not_kept', 'queue_closed', 'queue_not_found', 'upgrade_unfinished'];
        return $this->isSuccess() || in_array($this->code(), $refusals, true);
    }
}
