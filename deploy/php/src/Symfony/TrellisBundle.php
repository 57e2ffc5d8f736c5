<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\HttpKernel\Bundle\Bundle;
use Trellis\Settings;

/** An application lists this bundle in config/bundles.php. */
final class TrellisBundle extends Bundle implements CompilerPassInterface
{
    public function build(ContainerBuilder $container): void
    {
        $container->register(Settings::class)->setArguments([
            '%env(default::TRELLIS_URLS)%',
            '%env(default::TRELLIS_TOKEN)%',
            '%env(default::TRELLIS_CA_FILE)%',
            '%env(default::TRELLIS_CONVERT_EXCLUDE)%',
        ]);
        $container->register(TransportFactory::class)->addTag('messenger.transport_factory', ['priority' => 1]);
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

    /** Gives the check command each transport's DSN and options, which a transport does not expose. */
    public function process(ContainerBuilder $container): void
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
