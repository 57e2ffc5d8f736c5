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

class User extends Illuminate\Database\Eloquent\Model
{
}

// A job that ends in one of the ways in which a job can get lost.
class Trouble implements Illuminate\Contracts\Queue\ShouldQueue
{
    use Illuminate\Queue\InteractsWithQueue, Illuminate\Queue\SerializesModels;

    public int $backoff = 0;
    public ?int $tries;
    public ?User $user;

    public function __construct(public string $kind)
    {
        $this->tries = $kind === 'postponed' ? 0 : null;
        $this->user = $kind === 'orphaned' ? (new User())->forceFill(['id' => 1]) : null;
    }

    public function handle(): void
    {
        match ($this->kind) {
            'throws' => throw new RuntimeException('threw'),
            'fails' => $this->fail(new RuntimeException('gave up')),
            'postponed' => $this->attempts() < 10 ? $this->release() : print "ran at last\n",
        };
    }
}

$app = new Application(getcwd());
$app->singleton(KernelContract::class, Kernel::class);
$app->singleton(ExceptionHandler::class, Handler::class);
$kernel = $app->make(KernelContract::class);
$kernel->bootstrap();
require 'routes/console.php';
$kernel->command('trouble {kind}', function (string $kind) use ($app): void {
    $app['queue']->push(new Trouble($kind));
});
$kernel->command('migrate:tables', function () use ($app): void {
    $app['db']->statement('create table users (id integer primary key)');
    $app['db']->statement('create table failed_jobs (id integer primary key, uuid, connection, queue, payload, exception, failed_at)');
});
$kernel->command('failures', function () use ($app): void {
    foreach ($app['queue.failer']->all() as $job) {
        $this->line(strtok($job->exception, "\n"));
    }
});
exit($kernel->handle(new ArgvInput(), new ConsoleOutput()));
