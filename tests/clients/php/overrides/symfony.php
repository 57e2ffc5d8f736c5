<?php

// Checks that the package replaces Messenger's factory for `beanstalkd://`, but not the
// application's. Pheanstalk connects on first use, so this needs no node.

declare(strict_types=1);

use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Component\Config\Loader\LoaderInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Definition;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\Filesystem\Filesystem;
use Symfony\Component\HttpKernel\Kernel;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransport;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransportFactory;
use Symfony\Component\Messenger\Transport\Serialization\SerializerInterface;
use Symfony\Component\Messenger\Transport\TransportFactoryInterface;
use Symfony\Component\Messenger\Transport\TransportInterface;
use Trellis\Symfony\Transport;
use Trellis\Symfony\TrellisBundle;

require 'Composer/InstalledVersions.php';
require 'Symfony/Bundle/FrameworkBundle/autoload.php';
require 'Symfony/Component/Console/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Beanstalkd/autoload.php';
require __DIR__ . '/../../../../deploy/php/tests/bootstrap.php';

const MESSENGER_FACTORY = 'messenger.transport.beanstalkd.factory';
const FACTORY_TAG = 'messenger.transport_factory';

final class OwnFactory extends BeanstalkdTransportFactory
{
    public static bool $used = false;

    public function __construct(private TransportFactoryInterface $inner = new BeanstalkdTransportFactory())
    {
    }

    /** @param array<string, mixed> $options */
    public function createTransport(string $dsn, array $options, SerializerInterface $serializer): TransportInterface
    {
        self::$used = true;
        return $this->inner->createTransport($dsn, $options, $serializer);
    }
}

final class OverridesKernel extends Kernel
{
    /** @param Closure(ContainerBuilder): mixed $configure */
    public function __construct(private string $directory, private Closure $configure)
    {
        parent::__construct('prod', false);
    }

    public function getProjectDir(): string
    {
        return $this->directory;
    }

    public function registerBundles(): iterable
    {
        return [new FrameworkBundle(), new TrellisBundle()];
    }

    public function registerContainerConfiguration(LoaderInterface $loader): void
    {
        $loader->load(function (ContainerBuilder $container): void {
            $container->loadFromExtension('framework', [
                'secret' => 'test',
                'messenger' => ['transports' => ['main' => 'beanstalkd://127.0.0.1']],
            ]);
            $container->setAlias('main', 'messenger.transport.main')->setPublic(true);
            ($this->configure)($container);
        });
    }
}

/** @param Closure(ContainerBuilder): mixed $configure Defines the application's services. */
function check(string $case, string $expected, bool $usesOwnFactory, Closure $configure): void
{
    OwnFactory::$used = false;
    $directory = sys_get_temp_dir() . '/trellis-overrides-' . bin2hex(random_bytes(8));
    try {
        $kernel = new OverridesKernel($directory, $configure);
        $kernel->boot();
        $actual = $kernel->getContainer()->get('main')::class;
    } finally {
        (new Filesystem())->remove($directory);
    }
    if (OwnFactory::$used !== $usesOwnFactory) {
        throw new RuntimeException("Symfony, $case: the wrong factory created the transport");
    }
    if ($actual !== $expected) {
        throw new RuntimeException("Symfony, $case: expected $expected, but got $actual");
    }
    echo "Symfony, $case: ok\n";
}

check('default factory', Transport::class, usesOwnFactory: false, configure: fn (): null => null);
foreach (['additional factory' => 'own', 'redefined factory' => MESSENGER_FACTORY] as $case => $id) {
    check(
        $case,
        BeanstalkdTransport::class,
        usesOwnFactory: true,
        configure: fn (ContainerBuilder $container): Definition => $container
            ->register($id, OwnFactory::class)
            ->addTag(FACTORY_TAG),
    );
}
check(
    'decorated factory',
    Transport::class,
    usesOwnFactory: true,
    configure: fn (ContainerBuilder $container): Definition => $container
        ->register('own', OwnFactory::class)
        ->setDecoratedService(MESSENGER_FACTORY)
        ->addArgument(new Reference('own.inner')),
);
