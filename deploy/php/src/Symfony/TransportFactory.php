<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransport;
use Symfony\Component\Messenger\Transport\Serialization\SerializerInterface;
use Symfony\Component\Messenger\Transport\TransportFactoryInterface;
use Symfony\Component\Messenger\Transport\TransportInterface;

/** Takes the place of Messenger's factory for `beanstalkd://`, and remembers its transports. */
final class TransportFactory implements TransportFactoryInterface
{
    /** @var array<string, Transport> By name. */
    private array $transports = [];

    /**
     * @param array<string, mixed> $options
     * @SuppressWarnings(PHPMD.UnusedFormalParameter)
     */
    public function supports(string $dsn, array $options): bool
    {
        return str_starts_with($dsn, 'beanstalkd://') && class_exists(BeanstalkdTransport::class);
    }

    /** @param array<string, mixed> $options */
    public function createTransport(string $dsn, array $options, SerializerInterface $serializer): TransportInterface
    {
        $name = $options['transport_name'] ?? '';
        unset($options['transport_name']);
        return $this->transports[$name] = new Transport($dsn, $options, $serializer);
    }

    public function find(string $name): ?Transport
    {
        return $this->transports[$name] ?? null;
    }
}
