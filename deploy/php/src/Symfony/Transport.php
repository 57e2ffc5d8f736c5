<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Pheanstalk\Pheanstalk;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdPriorityStamp;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransport;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\Connection;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\Transport\Serialization\SerializerInterface;
use Trellis\Beanstalk\PheanstalkSocket;
use Trellis\Beanstalk\Session;
use Trellis\Check\ConnectionCheck;
use Trellis\Limits;
use Trellis\Signals;

/**
 * Messenger's beanstalkd transport, except that it has the package's socket, checks the numbers of a `put`, and can
 * release a job and read its attempt.
 */
final class Transport extends BeanstalkdTransport
{
    public readonly string $address;
    private readonly Pheanstalk $pheanstalk;
    private readonly int $timeToRun;

    /** @param array<string, mixed> $options */
    public function __construct(string $dsn, array $options, SerializerInterface $serializer)
    {
        // A connection does not expose its client, so this one only parses the settings. It does not connect.
        $config = Connection::fromDsn($dsn, $options)->getConfiguration();
        $port = parse_url($dsn, PHP_URL_PORT) ?? ConnectionCheck::DEFAULT_PORT;
        $this->address = Session::address(parse_url($dsn, PHP_URL_HOST), $port);
        $this->pheanstalk = PheanstalkSocket::client(parse_url($dsn, PHP_URL_HOST), $port);
        $this->timeToRun = Limits::number('ttr', (int) $config['ttr']);
        parent::__construct(new Connection($config, $this->pheanstalk), $serializer);
    }

    public function send(Envelope $envelope): Envelope
    {
        Limits::number("a message's priority", $envelope->last(BeanstalkdPriorityStamp::class)?->priority ?? 0);
        $milliseconds = $envelope->last(DelayStamp::class)?->getDelay() ?? 0;
        $seconds = Limits::delay(intdiv($milliseconds, 1000));
        return parent::send($milliseconds < 0 ? $envelope->with(new DelayStamp($seconds)) : $envelope);
    }

    /** Returns how often the job has been reserved. */
    public function attempt(string $id): int
    {
        // Messenger's keepalive uses the same connection from a signal handler.
        return (int) Signals::deferDuring(fn () => $this->pheanstalk->statsJob(self::job($id))->reserves);
    }

    /** Gives a reserved job back, to be delivered after its time to run. */
    public function postpone(string $id, Envelope $envelope): void
    {
        $priority = $envelope->last(BeanstalkdPriorityStamp::class)?->priority ?? Pheanstalk::DEFAULT_PRIORITY;
        $this->pheanstalk->release(self::job($id), $priority, $this->timeToRun);
    }

    private static function job(string $id): object
    {
        // Symfony 6.4 uses Pheanstalk 4.
        return class_exists(\Pheanstalk\Values\JobId::class)
            ? new \Pheanstalk\Values\JobId($id)
            : new \Pheanstalk\JobId((int) $id);
    }
}
