<?php

declare(strict_types=1);

namespace Trellis\Check;

use RuntimeException;

/** What the server at the queue driver's address says about itself. */
final class Server
{
    private const TIMEOUT_SECONDS = 5;
    private const LINE_BYTES_MAX = 256;

    /**
     * @param string $greeting The first word of the reply to `trellis-hello`.
     * @param array<string, string> $stats
     */
    public function __construct(public readonly string $greeting, public readonly array $stats)
    {
    }

    /** @throws RuntimeException if no beanstalkd server answers. */
    public static function probe(string $address): self
    {
        $stats = self::stats($address);
        // A node accepts this only as the first line of a connection. It stores nothing until a write follows.
        [$greeting] = self::ask($address, 'trellis-hello ' . bin2hex(random_bytes(16)));
        return new self(explode(' ', $greeting)[0], $stats);
    }

    /**
     * @return array<string, string>
     * @throws RuntimeException if no beanstalkd server answers.
     */
    public static function stats(string $address, int $seconds = self::TIMEOUT_SECONDS): array
    {
        [$line, $body] = self::ask($address, 'stats', $seconds);
        if ($body === null) {
            throw new RuntimeException('it answered `stats` with ' . preg_replace('/[^ -~]/', '?', $line));
        }
        preg_match_all('/^([\w-]+): "?(.*?)"?$/m', $body, $fields);
        return array_combine($fields[1], $fields[2]);
    }

    /** @return array{string, ?string} The first line of the reply, and its body if it has one. */
    private static function ask(string $address, string $command, int $seconds = self::TIMEOUT_SECONDS): array
    {
        $reason = '';
        $socket = @stream_socket_client($address, error_message: $reason, timeout: $seconds);
        if ($socket === false) {
            throw new RuntimeException($reason);
        }
        stream_set_timeout($socket, $seconds);
        @fwrite($socket, "$command\r\n");
        $line = @fgets($socket, self::LINE_BYTES_MAX);
        if ($line === false) {
            throw new RuntimeException('it did not answer, so it may be a proxy that reaches no node');
        }
        $hasBody = preg_match('/^OK (\d{1,6})\r\n/', $line, $size) === 1;
        return [trim($line), $hasBody ? (string) @stream_get_contents($socket, (int) $size[1]) : null];
    }
}
