<?php

// Checks that the package replaces Laravel's connector for `beanstalkd`, but not the application's.
// Pheanstalk connects on first use, so this needs no node.

declare(strict_types=1);

use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Queue\BeanstalkdQueue;
use Illuminate\Queue\Connectors\BeanstalkdConnector;
use Illuminate\Queue\QueueManager;
use Illuminate\Queue\QueueServiceProvider;
use Trellis\Laravel\TrellisQueue;
use Trellis\Laravel\TrellisServiceProvider;

require 'Illuminate/autoload.php';
require 'Pheanstalk/autoload.php';
require __DIR__ . '/../../../../deploy/php/tests/bootstrap.php';

final class OwnQueue extends BeanstalkdQueue
{
}

final class OwnConnector extends BeanstalkdConnector
{
    /** @param array<string, mixed> $config */
    public function connect(array $config): OwnQueue
    {
        return new OwnQueue($this->pheanstalk($config), $config['queue'], 60);
    }
}

function addOwnConnector(QueueManager $manager): void
{
    $manager->addConnector('beanstalkd', fn (): OwnConnector => new OwnConnector());
}

/** @param Closure(Application): mixed $configure Runs before the package's provider is registered. */
function check(string $case, string $expected, Closure $configure): void
{
    $app = new Application(__DIR__);
    $connection = ['driver' => 'beanstalkd', 'host' => '127.0.0.1', 'queue' => 'default'];
    $app->instance('config', new Repository(['queue' => ['connections' => ['main' => $connection]]]));
    $app->register(QueueServiceProvider::class);
    $configure($app);
    $app->register(TrellisServiceProvider::class);
    $actual = $app->make('queue')->connection('main')::class;
    if ($actual !== $expected) {
        throw new RuntimeException("Laravel, $case: expected $expected, but got $actual");
    }
    echo "Laravel, $case: ok\n";
}

check('default connector', TrellisQueue::class, fn (): null => null);
check(
    'connector added while the manager is resolved',
    OwnQueue::class,
    fn (Application $app): mixed => $app->resolving('queue', addOwnConnector(...)),
);
check(
    'connector added to the resolved manager',
    OwnQueue::class,
    fn (Application $app): mixed => addOwnConnector($app->make('queue')),
);
