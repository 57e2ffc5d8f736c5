<?php

// Stands in for the skeleton of a Laravel application in the current directory, for docs/recipes/laravel.md.

use Illuminate\Contracts\Console\Kernel as KernelContract;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Application;
use Illuminate\Foundation\Console\Kernel;
use Illuminate\Foundation\Exceptions\Handler;
use Symfony\Component\Console\Input\ArgvInput;
use Symfony\Component\Console\Output\ConsoleOutput;

// Debian's packages php-laravel-framework and php-pda-pheanstalk.
require 'Illuminate/autoload.php';
require 'Pheanstalk/autoload.php';
require 'app/Jobs/SendMail.php';

$app = new Application(getcwd());
$app->singleton(KernelContract::class, Kernel::class);
$app->singleton(ExceptionHandler::class, Handler::class);
$kernel = $app->make(KernelContract::class);
$kernel->bootstrap();
require 'routes/console.php';
exit($kernel->handle(new ArgvInput(), new ConsoleOutput()));
