<?php

// Checks that a Laravel worker reaches its second queue while the shard of the first is down.
// A child process stands in for the node.

declare(strict_types=1);

use Illuminate\Config\Repository;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Application;
use Illuminate\Foundation\Exceptions\Handler;
use Illuminate\Queue\QueueServiceProvider;
use Psr\Log\AbstractLogger;
use Trellis\Laravel\TrellisServiceProvider;

require 'Illuminate/autoload.php';
require 'Pheanstalk/autoload.php';
require __DIR__ . '/../../../../deploy/php/tests/bootstrap.php';

/** @param resource $client */
function serve(mixed $client): void
{
    $watched = ['default'];
    while (($line = fgets($client)) !== false) {
        [$command, $tube] = explode(' ', trim($line) . ' ');
        $watched = match ($command) {
            'watch' => array_unique([...$watched, $tube]),
            'ignore' => array_diff($watched, [$tube]),
            default => $watched,
        };
        $list = "---\n- " . implode("\n- ", $watched) . "\n";
        fwrite($client, match ($command) {
            'watch', 'ignore' => 'WATCHING ' . count($watched),
            'list-tubes-watched' => 'OK ' . strlen($list) . "\r\n$list",
            'reserve-with-timeout' => in_array('down', $watched, true) ? 'INTERNAL_ERROR' : "RESERVED 7 2\r\n{}",
        } . "\r\n");
    }
}

$server = stream_socket_server('tcp://127.0.0.1:0');
if (pcntl_fork() === 0) {
    serve(stream_socket_accept($server));
    exit;
}
$port = parse_url('tcp://' . stream_socket_get_name($server, false), PHP_URL_PORT);

$log = new class extends AbstractLogger {
    /** @var list<string> */
    public array $lines = [];

    /** @param array<string, mixed> $context */
    public function log(mixed $level, mixed $message, array $context = []): void
    {
        $this->lines[] = (string) $message;
    }
};
$app = new Application(__DIR__);
$connection = ['driver' => 'beanstalkd', 'host' => '127.0.0.1', 'port' => $port, 'queue' => 'default'];
$app->instance('config', new Repository(['queue' => ['connections' => ['main' => $connection]]]));
$app->instance('log', $log);
$app->singleton(ExceptionHandler::class, Handler::class);
$app->register(QueueServiceProvider::class);
$app->register(TrellisServiceProvider::class);

$worker = $app->make('queue.worker');
$nextJob = new ReflectionMethod($worker, 'getNextJob');
foreach (range(1, 3) as $round) {
    $job = $nextJob->invoke($worker, $app->make('queue')->connection('main'), 'down,healthy');
    if ($job?->getQueue() !== 'healthy') {
        throw new RuntimeException("Laravel, round $round: no job of the healthy queue; " . implode('; ', $log->lines));
    }
}
if (count($log->lines) !== 1 || !str_contains($log->lines[0], 'the queue down is unavailable')) {
    throw new RuntimeException('Laravel: expected one line in the log, but got: ' . implode('; ', $log->lines));
}
echo "Laravel, a queue whose shard is down: ok\n";
