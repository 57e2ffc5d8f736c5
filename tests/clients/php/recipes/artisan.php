<?php

// Stands in for the skeleton of a Laravel application in the current directory, for docs/recipes/laravel.md.

use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Contracts\Console\Kernel;
use Illuminate\Contracts\Queue\{ShouldBeUnique, ShouldQueue};
use Illuminate\Queue\Middleware\{RateLimited, WithoutOverlapping};
use Illuminate\Support\Facades\{Artisan, Bus, DB, RateLimiter};
use Symfony\Component\Console\Input\ArgvInput;
use Symfony\Component\Console\Output\ConsoleOutput;

// Debian's packages php-laravel-framework and php-pda-pheanstalk.
require 'Illuminate/autoload.php';
require 'Pheanstalk/autoload.php';
require 'vendor/autoload.php';

class User extends Illuminate\Database\Eloquent\Model
{
}

/** Its name determines how it ends. */
class Step implements ShouldQueue
{
    use Illuminate\Foundation\Queue\Queueable, Illuminate\Bus\Batchable;

    public int $backoff = 0;

    public function __construct(public string $name, public ?User $user = null, public ?string $tenantId = null)
    {
    }

    public function handle(): void
    {
        echo "started $this->name\n";
        while (file_exists("hold-$this->name")) {
            usleep(20_000);
        }
        match ($this->name) {
            'throws' => throw new RuntimeException('threw'),
            'fails' => $this->fail(new RuntimeException('gave up')),
            default => print "finished $this->name\n",
        };
    }
}

class Unique extends Step implements ShouldBeUnique
{
}

/** Has the settings that the recipe gives for jobs that middleware postpones. */
class Limited extends Step
{
    public int $tries = 0;
    public int $maxExceptions = 3;

    public function middleware(): array
    {
        if ($this->attempts() === 5) {
            echo "postponed $this->name\n";
        }
        return [$this->name === 'limited' ? (new RateLimited('hourly'))->releaseAfter(1) : new WithoutOverlapping('one')];
    }
}

$app = require 'bootstrap/app.php';
$kernel = $app->make(Kernel::class);
$kernel->bootstrap();
require 'routes/console.php';
if (file_exists('fates/laravel.php')) {
    require 'fates/laravel.php';
}
// A batch is dispatched within a transaction, for which the worker must wait.
config(['database.connections.sqlite.transaction_mode' => 'IMMEDIATE']);
RateLimiter::for('hourly', fn (): Limit => file_exists('no-limit') ? Limit::none() : Limit::perHour(1));

Artisan::command('dispatch {case}', function (string $case): void {
    match ($case) {
        'orphaned' => Step::dispatch($case, (new User())->forceFill(['id' => 1])),
        'unique-throws' => Unique::dispatch('throws'),
        'unique' => Unique::dispatch($case),
        'limited', 'holder', 'overlapping' => Limited::dispatch($case),
        'batch' => Bus::batch([new Step('member'), new Step('throws')])
            ->catch(fn () => print "batch caught\n")
            ->finally(fn () => print "batch ended\n")->dispatch(),
        'broken-chain' => Bus::chain([new Step('throws'), new Step('never')])->catch(fn () => print "chain caught\n")->dispatch(),
        'proxy-chain', 'balancer-chain' => Bus::chain([new Step($case), new Step("rest-of-$case")])->dispatch(),
        default => Step::dispatch($case),
    };
});
Artisan::command('dispatch:for {tenant} {names*}', function (string $tenant, array $names): void {
    foreach ($names as $name) {
        Step::dispatch($name, null, $tenant);
    }
});
Artisan::command('migrate:tables', function (): void {
    DB::statement('create table users (id integer primary key)');
    DB::statement('create table failed_jobs (id integer primary key, uuid unique, connection, queue, payload, exception, failed_at)');
    DB::statement('create table job_batches (id primary key, name, total_jobs integer, pending_jobs integer, failed_jobs integer,
        failed_job_ids, options, cancelled_at, created_at, finished_at)');
});
Artisan::command('failures', function (): void {
    foreach (app('queue.failer')->all() as $job) {
        $this->line(strtok($job->exception, "\n"));
    }
});
$input = new ArgvInput();
$status = $kernel->handle($input, new ConsoleOutput());
$kernel->terminate($input, $status);
exit($status);
