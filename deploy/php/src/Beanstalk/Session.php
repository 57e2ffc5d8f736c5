<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

use Throwable;
use Trellis\Signals;

/** Runs commands over a series of connections, and keeps the client's tubes. It never sends a command twice. */
final class Session
{
    public const DEFAULT_TIMEOUT_SECONDS = 10;

    private ?Stream $stream = null;
    /** The tubes that the client has selected. Symfony and Pheanstalk 4 remember them, and select them only once. */
    private readonly Tubes $wanted;
    /** The tubes of the current connection. */
    private Tubes $actual;
    /** Whether the current connection has ever been given a job. */
    private bool $hasReserved = false;
    /** Stays set if a fatal error interrupts a command, after which a shutdown function may send another. */
    private bool $isInCommand = false;

    /**
     * @param string $address Such as `tcp://127.0.0.1:11300` or `unix:///run/trellis.sock`.
     * @param int $replySeconds How long the server may be silent, in addition to the timeout of a reserve.
     */
    public function __construct(
        private readonly string $address,
        private readonly int $connectSeconds = self::DEFAULT_TIMEOUT_SECONDS,
        private readonly int $replySeconds = self::DEFAULT_TIMEOUT_SECONDS,
    ) {
        $this->wanted = new Tubes();
        $this->actual = new Tubes();
    }

    /** `$host` can also be a `unix://` path. */
    public static function address(string $host, int $port): string
    {
        return str_starts_with($host, 'unix://') ? $host : "tcp://$host:$port";
    }

    /**
     * Signal handlers wait for the reply, because they may send commands too: Symfony's keepalive and Laravel's
     * timeout both do.
     *
     * @param string $command One command with any body, including the final CRLF.
     * @throws ConnectionError after which the next command opens a new connection.
     */
    public function run(string $command): Reply
    {
        return Signals::deferDuring(function () use ($command): Reply {
            try {
                $stream = $this->connect();
                $this->isInCommand = true;
                $reply = $this->exchange($stream, $command);
                $this->isInCommand = false;
                return $reply;
            } catch (Throwable $error) {
                $this->disconnect();
                throw $error;
            }
        });
    }

    public function disconnect(): void
    {
        Signals::deferDuring(function (): void {
            $this->stream?->close();
            $this->stream = null;
            $this->actual = new Tubes();
            $this->hasReserved = false;
            $this->isInCommand = false;
        });
    }

    private function connect(): Stream
    {
        // A worker must hear that its connection has ended, because Symfony then reserves its job again.
        if ($this->isInCommand || (!$this->hasReserved && $this->stream?->hasEnded())) {
            $this->disconnect();
        }
        return $this->stream ??= new Stream($this->address, $this->connectSeconds);
    }

    private function exchange(Stream $stream, string $command): Reply
    {
        [$verb, $argument] = explode(' ', substr($command, 0, strcspn($command, "\r"))) + ['', ''];
        foreach ($this->actual->stepsTo($this->wanted, $verb) as [$step, $tube]) {
            $reply = $stream->exchange("$step $tube\r\n", $this->replySeconds);
            if (!$this->actual->record($step, $tube, $reply)) {
                // The command would act on the wrong tube, so it gets this refusal, such as `OUT_OF_MEMORY`.
                return $reply;
            }
        }
        $waitSeconds = $verb === 'reserve-with-timeout' ? max(0, (int) $argument) : 0;
        $reply = $stream->exchange($command, $this->replySeconds + $waitSeconds);
        $this->actual->record($verb, $argument, $reply);
        $this->wanted->record($verb, $argument, $reply);
        $this->hasReserved = $this->hasReserved || str_starts_with($reply->line, 'RESERVED ');
        return $reply;
    }
}
