<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Symfony\Component\Console\Command\Command;
use Symfony\Component\Console\Input\InputArgument;
use Symfony\Component\Console\Input\InputInterface;
use Symfony\Component\Console\Input\InputOption;
use Symfony\Component\Console\Output\OutputInterface;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\Connection;
use Throwable;
use Trellis\Api\CurlHttp;
use Trellis\Check\ApiCheck;
use Trellis\Check\ConnectionCheck;
use Trellis\Check\Findings;
use Trellis\Check\TimeoutCheck;
use Trellis\Check\Verdict;
use Trellis\Settings;

/** Checks the beanstalkd transports. */
final class CheckCommand extends Command
{
    public const NAME = 'trellis:check';
    public const DESCRIPTION = 'Check the connection to Trellis, the proxy, the token, the size limit and the ttr';

    /** @param array<string, array{?string, array<string, mixed>}> $transports The DSN and options by name. */
    public function __construct(private readonly Settings $settings, private readonly array $transports)
    {
        parent::__construct(self::NAME);
        $this->addArgument('transport', InputArgument::OPTIONAL, 'Check only this transport');
        $this->addOption('timeout', null, InputOption::VALUE_REQUIRED, 'The seconds that the slowest handler may take');
    }

    protected function execute(InputInterface $input, OutputInterface $output): int
    {
        $findings = new Findings(fn (string $line) => $output->writeln($line, OutputInterface::OUTPUT_RAW));
        $transports = $this->readTransports($findings, $input->getArgument('transport'));
        if ($transports === []) {
            $fix = 'Set MESSENGER_TRANSPORT_DSN=beanstalkd://127.0.0.1:11300, or name another transport';
            $findings->add(Verdict::Problem, 'connection', "found no usable beanstalkd transport. $fix");
            return $findings->exitCode();
        }
        foreach (array_unique(array_column($transports, 'address')) as $address) {
            // Messenger reconnects by itself, so a load balancer can take the place of the proxy.
            (new ConnectionCheck($findings, "the transport's DSN", Verdict::Warning))->run($address);
        }
        $queues = array_values(array_unique(array_column($transports, 'tube')));
        (new ApiCheck($findings, $this->settings, new CurlHttp($this->settings)))->run($queues);
        $timeout = $input->getOption('timeout');
        if ($timeout === null) {
            $findings->add(Verdict::Unchecked, 'timeout', 'pass --timeout with the seconds of your slowest handler');
            return $findings->exitCode();
        }
        foreach ($transports as $name => $transport) {
            (new TimeoutCheck($findings, "the ttr of $name", $transport['ttr']))->run('--timeout', (string) $timeout);
        }
        return $findings->exitCode();
    }

    /** @return array<string, array{address: string, tube: string, ttr: int}> */
    private function readTransports(Findings $findings, ?string $only): array
    {
        $found = [];
        $selected = $only === null ? $this->transports : array_intersect_key($this->transports, [$only => true]);
        foreach ($selected as $name => [$dsn, $options]) {
            if (!str_starts_with((string) $dsn, 'beanstalkd://')) {
                continue;
            }
            unset($options['transport_name']);
            try {
                // This parses the settings as a worker does, and does not connect.
                $config = Connection::fromDsn($dsn, $options)->getConfiguration();
            } catch (Throwable $error) {
                $fix = class_exists(Connection::class)
                    ? 'Correct its DSN and options'
                    : 'Run `composer require symfony/beanstalkd-messenger`';
                $findings->add(Verdict::Problem, 'transport', "$name: " . rtrim($error->getMessage(), '.') . ". $fix");
                continue;
            }
            $port = parse_url($dsn, PHP_URL_PORT) ?? ConnectionCheck::DEFAULT_PORT;
            $found[$name] = [
                'address' => parse_url($dsn, PHP_URL_HOST) . ":$port",
                'tube' => (string) $config['tube_name'],
                'ttr' => (int) $config['ttr'],
            ];
        }
        return $found;
    }
}
