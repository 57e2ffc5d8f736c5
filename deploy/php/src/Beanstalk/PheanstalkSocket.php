<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

use Pheanstalk\Contract\SocketFactoryInterface;
use Pheanstalk\Contract\SocketInterface;
use Pheanstalk\Exception\ConnectionException;
use Pheanstalk\Exception\SocketException;
use Pheanstalk\Pheanstalk;
use Pheanstalk\Values\Timeout;

/**
 * Lets Pheanstalk 4 to 8 run its commands in a session. Pheanstalk's own sockets can spin at the end of a stream, and
 * stay in use after any exception but their own.
 */
final class PheanstalkSocket implements SocketFactoryInterface, SocketInterface
{
    /**
     * @var list<string> The parts of replies that Pheanstalk has yet to read, with the next one last. A signal handler
     *     can run a command between two reads. It then adds and takes its own parts, and leaves the others.
     */
    private array $unread = [];
    /** Whether the previous command has got no reply. */
    private bool $hasFailed = false;

    private function __construct(private readonly Session $session)
    {
    }

    /** Returns a client that connects on first use. `$host` can also be a `unix://` path. */
    public static function client(
        string $host,
        int $port,
        int $connectSeconds = Session::DEFAULT_TIMEOUT_SECONDS,
    ): Pheanstalk {
        return Pheanstalk::createWithFactory(new self(new Session(Session::address($host, $port), $connectSeconds)));
    }

    public function create(): SocketInterface
    {
        return $this;
    }

    /** Pheanstalk writes each command in one call. */
    public function write(string $data): void
    {
        try {
            $reply = $this->session->run($data);
        } catch (ConnectionError $error) {
            // Pheanstalk 4 repeats a command after a `SocketException`, and recurses while its reconnection gets more.
            // After a timeout, a put may still be under way.
            $mayRepeat = $error->wasClosed && !$this->hasFailed && !class_exists(Timeout::class);
            $this->hasFailed = true;
            $message = $error->getMessage();
            throw $mayRepeat ? new SocketException($message) : new ConnectionException(0, $message);
        }
        $this->hasFailed = false;
        if ($reply->body !== null) {
            array_push($this->unread, "\r\n", $reply->body);
        }
        $this->unread[] = $reply->line;
    }

    /** @SuppressWarnings(PHPMD.UnusedFormalParameter) */
    public function getLine(?Timeout $readTimeout = null): string
    {
        return array_pop($this->unread);
    }

    /**
     * Pheanstalk reads a body in one call, and its CRLF in another.
     *
     * @SuppressWarnings(PHPMD.UnusedFormalParameter)
     */
    public function read(int $length): string
    {
        return array_pop($this->unread);
    }

    public function disconnect(): void
    {
        $this->session->disconnect();
    }
}
