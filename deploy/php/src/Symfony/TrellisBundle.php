<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\HttpKernel\Bundle\Bundle;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransportFactory;
use Trellis\Settings;

/** An application lists this bundle in config/bundles.php. */
final class TrellisBundle extends Bundle implements CompilerPassInterface
{
    private const MESSENGER_FACTORY = 'messenger.transport.beanstalkd.factory';

    public function build(ContainerBuilder $container): void
    {
        $container->register(Settings::class)->setArguments([
            '%env(default::TRELLIS_URLS)%',
            '%env(default::TRELLIS_TOKEN)%',
            '%env(default::TRELLIS_CA_FILE)%',
            '%env(default::TRELLIS_CONVERT_EXCLUDE)%',
        ]);
        $container->register(TransportFactory::class);
        $container->register(WorkerListener::class)
            ->setArguments([
                new Reference(Settings::class),
                new Reference('logger'),
                new Reference(TransportFactory::class),
                '%kernel.project_dir%',
            ])
            ->addTag('kernel.event_subscriber');
        $container->register(CheckCommand::class)
            ->setArguments([new Reference(Settings::class), []])
            ->addTag('console.command', ['command' => CheckCommand::NAME, 'description' => CheckCommand::DESCRIPTION]);
        $container->addCompilerPass($this);
    }

    public function process(ContainerBuilder $container): void
    {
        $this->replaceFactory($container);
        $this->listTransports($container);
    }

    /** Takes the place of Messenger's factory only, so that the application's factories and decorators still apply. */
    private function replaceFactory(ContainerBuilder $container): void
    {
        $original = $container->getDefinitions()[self::MESSENGER_FACTORY] ?? null;
        if ($original?->getClass() === BeanstalkdTransportFactory::class) {
            // Unlike an alias or a decorator, this keeps the service's place in the order of the factories.
            $original->setClass(TransportFactory::class)
                ->setFactory('current')
                ->setArguments([[new Reference(TransportFactory::class)]]);
        }
    }

    /** Gives the check command each transport's DSN and options, which a transport does not expose. */
    private function listTransports(ContainerBuilder $container): void
    {
        $transports = [];
        foreach ($container->findTaggedServiceIds('messenger.receiver') as $id => $tags) {
            $arguments = $container->getDefinition($id)->getArguments();
            if (is_string($arguments[0] ?? null) && is_array($arguments[1] ?? null)) {
                $transports[$tags[0]['alias'] ?? $id] = [$arguments[0], $arguments[1]];
            }
        }
        $container->getDefinition(CheckCommand::class)->replaceArgument(1, $transports);
    }
}
