<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Console\Command;
use Pheanstalk\Pheanstalk;
use Symfony\Component\Console\Output\OutputInterface;
use Trellis\Api\CurlHttp;
use Trellis\Check\ApiCheck;
use Trellis\Check\ConnectionCheck;
use Trellis\Check\Findings;
use Trellis\Check\TimeoutCheck;
use Trellis\Check\Verdict;

/** Takes the arguments of `queue:work` that matter, because it cannot see how the workers are started. */
final class CheckCommand extends Command
{
    private const DEFAULT_TIMEOUT = 60;

    /** @var string */
    protected $signature = 'trellis:check
        {connection? : The queue connection of the workers}
        {--queue= : The queues of the workers, separated by commas}
        {--timeout= : The --timeout of the workers, in seconds}';

    /** @var string */
    protected $description = 'Check the connection to Trellis, the proxy, the token, the size limit and the timeouts';

    public function handle(): int
    {
        $findings = new Findings(fn (string $line) => $this->output->writeln($line, OutputInterface::OUTPUT_RAW));
        $name = (string) ($this->argument('connection') ?? config('queue.default'));
        $this->check($findings, Connections::source($name));
        if ($findings->exitCode() !== 0 && $this->laravel->configurationIsCached()) {
            $this->line('The configuration is cached. After a change, run `php artisan config:cache`.');
        }
        return $findings->exitCode();
    }

    private function check(Findings $findings, string $name): void
    {
        $settings = Connections::settings($name);
        if ($settings === null) {
            $fix = 'Set QUEUE_CONNECTION=beanstalkd, or name a beanstalkd connection as the argument';
            $findings->add(Verdict::Problem, 'connection', "the connection \"$name\" does not use Trellis. $fix");
            return;
        }
        if (!class_exists(Pheanstalk::class)) {
            $findings->add(Verdict::Problem, 'driver', 'Pheanstalk is missing. Run `composer require pda/pheanstalk`');
        }
        $config = config("queue.connections.$name");
        $host = (string) ($config['host'] ?? '');
        $port = $config['port'] ?? ConnectionCheck::DEFAULT_PORT;
        $connection = new ConnectionCheck($findings, 'config/queue.php (host and port)', Verdict::Problem);
        $connection->run(str_starts_with($host, 'unix:') ? $host : "$host:$port");
        $queues = explode(',', (string) ($this->option('queue') ?: $config['queue'] ?? 'default'));
        (new ApiCheck($findings, $settings, new CurlHttp($settings)))->run($queues);
        FailedJobsCheck::run($findings);
        $this->checkTimeouts($findings, $name, Connections::retryAfter($name));
        $this->listOtherConnections($findings, $name);
    }

    private function checkTimeouts(Findings $findings, string $name, int $retryAfter): void
    {
        $check = new TimeoutCheck($findings, 'retry_after', $retryAfter);
        if ($this->option('timeout') !== null) {
            $check->run('--timeout', (string) $this->option('timeout'));
        } elseif ($retryAfter <= self::DEFAULT_TIMEOUT) {
            $check->run('the default --timeout', (string) self::DEFAULT_TIMEOUT);
        } else {
            $findings->add(Verdict::Unchecked, 'timeout', "pass the workers' --timeout, which is 60 by default");
        }
        foreach ((new JobTimeouts($findings, $name))->find() as $class => $seconds) {
            $check->run("the timeout of $class", $seconds);
        }
    }

    /** A report from another cluster's job would mark the job with the same ID in this one as failed. */
    private function listOtherConnections(Findings $findings, string $checked): void
    {
        foreach (array_keys(config('queue.connections')) as $name) {
            if ($name !== $checked && Connections::settings((string) $name) !== null) {
                $text = "$name also sends reports. Check it too, or add 'trellis' => false if it is another server";
                $findings->add(Verdict::Unchecked, 'connection', $text);
            }
        }
    }
}
