<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Queue\BeanstalkdQueue;
use Illuminate\Queue\Connectors\BeanstalkdConnector;
use Illuminate\Queue\QueueManager;
use ReflectionProperty;
use Trellis\Beanstalk\PheanstalkSocket;
use Trellis\Beanstalk\Session;
use Trellis\Check\ConnectionCheck;
use Trellis\Limits;

/** Takes the place of Laravel's connector for the driver `beanstalkd`. */
final class Connector extends BeanstalkdConnector
{
    public const DEFAULT_RETRY_AFTER = 60;

    /** Leaves in place a connector that the application or another package has registered. */
    public static function install(QueueManager $manager): void
    {
        // The manager has no public way to read a connector.
        $resolvers = (new ReflectionProperty(QueueManager::class, 'connectors'))->getValue($manager);
        $resolve = $resolvers['beanstalkd'] ?? null;
        if ($resolve === null) {
            return;
        }
        $manager->addConnector('beanstalkd', function () use ($resolve): object {
            $connector = $resolve();
            return $connector::class === BeanstalkdConnector::class ? new self() : $connector;
        });
    }

    /** @param array<string, mixed> $config */
    public function connect(array $config): BeanstalkdQueue
    {
        if (($config['trellis'] ?? null) === false) {
            return parent::connect($config);
        }
        return new TrellisQueue(
            PheanstalkSocket::client(
                $config['host'],
                (int) ($config['port'] ?? ConnectionCheck::DEFAULT_PORT),
                (int) ($config['timeout'] ?? Session::DEFAULT_TIMEOUT_SECONDS),
            ),
            $config['queue'],
            Limits::number('retry_after', (int) ($config['retry_after'] ?? self::DEFAULT_RETRY_AFTER)),
            $config['block_for'] ?? 0,
            $config['after_commit'] ?? null,
        );
    }
}
