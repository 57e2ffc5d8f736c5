<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

use Closure;

/** One connection to a server. After an exception, it is out of step and must be closed. */
final class Stream
{
    private const READ_BYTES = 65536;
    private const WRITE_BYTES = 1 << 20;
    private const LINE_BYTES_MAX = 1024;

    /** @var resource */
    private readonly mixed $socket;

    /** @throws ConnectionError */
    public function __construct(private readonly string $address, int $connectSeconds)
    {
        $this->socket = self::quietly(function () use ($address, $connectSeconds): mixed {
            $reason = '';
            $socket = stream_socket_client($address, error_message: $reason, timeout: $connectSeconds);
            if ($socket === false) {
                throw new ConnectionError("cannot connect to $address: $reason");
            }
            stream_set_read_buffer($socket, 0);
            if (function_exists('socket_import_stream') && ($options = socket_import_stream($socket))) {
                socket_set_option($options, SOL_SOCKET, SO_KEEPALIVE, 1);
            }
            return $socket;
        });
    }

    /**
     * @param int $silenceSeconds How long the server may neither read nor write.
     * @throws ConnectionError
     */
    public function exchange(string $command, int $silenceSeconds): Reply
    {
        stream_set_timeout($this->socket, $silenceSeconds);
        return self::quietly(function () use ($command): Reply {
            $this->send($command);
            return $this->receive();
        });
    }

    /** Returns whether the server has closed or reset the connection. It does not wait. */
    public function hasEnded(): bool
    {
        stream_set_timeout($this->socket, 0);
        return feof($this->socket);
    }

    public function close(): void
    {
        fclose($this->socket);
    }

    private function send(string $command): void
    {
        $size = strlen($command);
        for ($sent = 0; $sent < $size; $sent += $count) {
            $count = (int) fwrite($this->socket, substr($command, $sent, self::WRITE_BYTES));
            if ($count === 0 || $this->hasTimedOut()) {
                throw $this->failure();
            }
        }
    }

    private function receive(): Reply
    {
        $bytes = '';
        while (!str_contains($bytes, "\r\n") && strlen($bytes) <= self::LINE_BYTES_MAX) {
            $bytes .= $this->read();
        }
        $line = explode("\r\n", $bytes, 2)[0];
        $size = self::bodySize($line);
        $bodyStart = strlen($line) + 2;
        $end = $size === null ? $bodyStart : $bodyStart + $size + 2;
        while ($size !== null && strlen($bytes) < $end) {
            $bytes .= $this->read();
        }
        if (strlen($bytes) !== $end || !str_ends_with($bytes, "\r\n")) {
            $start = preg_replace('/[^ -~]/', '?', substr($line, 0, 40));
            throw new ConnectionError("$this->address sent a malformed reply, which starts with \"$start\"");
        }
        return new Reply($line, $size === null ? null : substr($bytes, $bodyStart, $size));
    }

    private static function bodySize(string $line): ?int
    {
        $match = [];
        return preg_match('/^(?:RESERVED \d+|FOUND \d+|OK) (\d{1,10})$/', $line, $match) ? (int) $match[1] : null;
    }

    /** PHP's streams resume a wait that a signal has interrupted, so an empty read is always a failure. */
    private function read(): string
    {
        $bytes = (string) fread($this->socket, self::READ_BYTES);
        return $bytes === '' ? throw $this->failure() : $bytes;
    }

    private function hasTimedOut(): bool
    {
        return stream_get_meta_data($this->socket)['timed_out'];
    }

    /** Laravel stops a worker if a message has the system's words, such as "Broken pipe", so these are our own. */
    private function failure(): ConnectionError
    {
        return $this->hasTimedOut()
            ? new ConnectionError("$this->address did not answer in time")
            : new ConnectionError("$this->address closed the connection", wasClosed: true);
    }

    /** Hides PHP's notices from the application's error handler, which may throw even after the operator `@`. */
    private static function quietly(Closure $action): mixed
    {
        set_error_handler(fn (): bool => true, E_NOTICE | E_WARNING);
        try {
            return $action();
        } finally {
            restore_error_handler();
        }
    }
}
