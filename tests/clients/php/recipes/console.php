<?php

// Stands in for the skeleton of a Symfony application in the current directory, for docs/recipes/symfony.md.

use Symfony\Bundle\FrameworkBundle\Console\Application;
use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Bundle\FrameworkBundle\Kernel\MicroKernelTrait;
use Symfony\Component\DependencyInjection\Loader\Configurator\ContainerConfigurator;
use Symfony\Component\HttpKernel\Kernel;

// Debian's packages composer, php-symfony-framework-bundle, -console, -yaml and -beanstalkd-messenger.
require 'Composer/InstalledVersions.php';
require 'Symfony/Bundle/FrameworkBundle/autoload.php';
require 'Symfony/Component/Console/autoload.php';
require 'Symfony/Component/Yaml/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Beanstalkd/autoload.php';
require 'vendor/autoload.php';
foreach (glob('src/*/*.php') as $file) {
    require_once $file;
}
// Stands in for Symfony's Dotenv component.
$_ENV += file_exists('.env') ? parse_ini_file('.env', scanner_mode: INI_SCANNER_RAW) : [];

final class RecipeKernel extends Kernel
{
    use MicroKernelTrait;

    public function getProjectDir(): string
    {
        return getcwd();
    }

    public function registerBundles(): iterable
    {
        yield new FrameworkBundle();
        foreach (array_keys(require 'config/bundles.php') as $class) {
            yield new $class();
        }
    }

    protected function configureContainer(ContainerConfigurator $container): void
    {
        $container->extension('framework', ['secret' => 'recipe']);
        $container->import(getcwd() . '/config/packages/*.yaml');
        $container->services()->defaults()->autowire()->autoconfigure()->load('App\\', getcwd() . '/src');
    }
}

exit((new Application(new RecipeKernel('prod', false)))->run());
