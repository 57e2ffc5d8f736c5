<?php

// Checks that workers and producers of both frameworks outlive signals and the end of a connection.
// A child process stands in for the node. An argument selects the cases whose name contains it.

declare(strict_types=1);

use Illuminate\Container\Container;
use Illuminate\Queue\BeanstalkdQueue;
use Pheanstalk\Exception\ClientException;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdReceivedStamp;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Exception\TransportException;
use Symfony\Component\Messenger\Transport\Serialization\PhpSerializer;
use Trellis\Laravel\Connector;
use Trellis\Symfony\Transport;
use Trellis\Tests\FakeServer;

require 'Illuminate/autoload.php';
require 'Pheanstalk/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Beanstalkd/autoload.php';
require __DIR__ . '/../../../../deploy/php/tests/bootstrap.php';

const RESERVE = 'reserve-with-timeout';

// Pheanstalk's own sockets fail in different ways with and without the extension, so each case runs with both.
eval('namespace Pheanstalk; function extension_loaded() { return $GLOBALS["hasSockets"]; }');
// Both frameworks can do this.
set_error_handler(fn (int $level, string $text): bool => error_reporting() & $level & ~E_DEPRECATED
    ? throw new ErrorException($text)
    : true);
// This kills a client that spins. `set_time_limit` would not reach one that does so in a signal handler.
posix_setrlimit(POSIX_RLIMIT_CPU, 20, 20);
pcntl_async_signals(true);

function laravel(FakeServer $server): BeanstalkdQueue
{
    $queue = (new Connector())->connect(['host' => '127.0.0.1', 'port' => $server->port, 'queue' => 'mail']);
    $queue->setContainer(new Container());
    return $queue;
}

function symfony(FakeServer $server): Transport
{
    return new Transport("beanstalkd://127.0.0.1:$server->port?tube_name=mail", [], new PhpSerializer());
}

/** Runs a command that may fail, but only with an exception of its driver. */
function attempt(Closure $command): void
{
    try {
        $command();
    } catch (ClientException | TransportException) {
    }
}

function expect(mixed $expected, mixed $actual): void
{
    if ($actual !== $expected) {
        throw new RuntimeException('expected ' . json_encode($expected) . ', but got ' . json_encode($actual));
    }
}

/**
 * @param array<string, list<list<int|string>>> $script
 * @param Closure(FakeServer): void $test
 */
function check(string $case, array $script, Closure $test): void
{
    if (!str_contains($case, $_SERVER['argv'][1] ?? '')) {
        return;
    }
    foreach ([true, false] as $hasSockets) {
        $GLOBALS['hasSockets'] = $hasSockets;
        pcntl_signal(SIGALRM, fn (): null => null);
        $server = new FakeServer($script);
        try {
            $test($server);
        } catch (Throwable $error) {
            throw new RuntimeException("$case, " . ($hasSockets ? 'with' : 'without') . ' ext-sockets', 0, $error);
        } finally {
            $server->stop();
        }
    }
    echo "$case: ok\n";
}

$clients = [
    'Laravel' => fn (FakeServer $server): array => [
        ($queue = laravel($server))->pop(...),
        fn (): mixed => $queue->push('job'),
    ],
    'Symfony' => fn (FakeServer $server): array => [
        ($transport = symfony($server))->get(...),
        fn (): Envelope => $transport->send(new Envelope(new stdClass())),
    ],
];
foreach ($clients as $name => $connect) {
    $endings = [
        'a close after an earlier signal' => [[SIGALRM, "TIMED_OUT\r\n"], [FakeServer::CLOSE]],
        'a close within a body' => [["RESERVED 7 9\r\nabc", FakeServer::CLOSE]],
        'three closes in a row' => array_fill(0, 3, [FakeServer::CLOSE]),
    ];
    foreach ($endings as $ending => $replies) {
        check("$name worker, $ending", [RESERVE => $replies], function (FakeServer $server) use ($connect): void {
            [$reserve] = $connect($server);
            array_map(attempt(...), array_fill(0, 3, $reserve));
            $reserve();
            expect(['reserve mail', 'close'], array_values(array_unique($server->events())));
        });
    }

    $script = ['put' => [["INSERTED 1\r\n", FakeServer::RESET]]];
    check("$name producer, a reset while idle", $script, function (FakeServer $server) use ($connect): void {
        [, $send] = $connect($server);
        $send();
        $server->awaitEvent('reset');
        $send();
        expect(['put mail', 'reset', 'put mail'], $server->events());
    });

    $script = ['put' => [[FakeServer::CLOSE], [FakeServer::CLOSE]]];
    check("$name producer, two closes in a row", $script, function (FakeServer $server) use ($connect): void {
        [, $send] = $connect($server);
        array_map(attempt(...), [$send, $send]);
        $send();
        expect(['put mail', 'close'], array_values(array_unique($server->events())));
    });

    // A balancer without a node does this.
    $script = ['put' => [[FakeServer::CLOSE]], 'use' => [["USING mail\r\n"], ...array_fill(0, 9, [FakeServer::CLOSE])]];
    check("$name producer, every connection closed", $script, function (FakeServer $server) use ($connect): void {
        attempt($connect($server)[1]);
        expect(1, count(array_keys($server->events(), 'put mail')));
    });
}

$script = [RESERVE => [[SIGUSR2, SIGCONT, "TIMED_OUT\r\n"], [SIGCONT, SIGUSR2, "TIMED_OUT\r\n"]]];
check('Laravel worker, a pause and a resume within one reserve', $script, function (FakeServer $server): void {
    $handled = new ArrayObject();
    pcntl_signal(SIGUSR2, fn () => $handled->append('pause'));
    pcntl_signal(SIGCONT, fn () => $handled->append('resume'));
    $queue = laravel($server);
    $queue->pop();
    $queue->pop();
    expect(['pause', 'resume', 'resume', 'pause'], $handled->getArrayCopy());
});

foreach (['push', 'pushRaw'] as $method) {
    $script = ['use' => [[SIGUSR1, "USING mail\r\n"]]];
    check("Laravel, a handler that dispatches during $method", $script, function (FakeServer $server) use ($method) {
        $queue = laravel($server);
        pcntl_signal(SIGUSR1, fn (): mixed => $queue->push('job', '', 'audit'));
        $queue->$method('job');
        expect(['put mail', 'put audit'], $server->events());
    });
}

$script = [RESERVE => [["RESERVED 7 2\r\n{}\r\n"]], 'touch' => [[SIGALRM, "TOUCHED\r\n"]]];
check("Laravel, a timeout during a job's command", $script, function (FakeServer $server): void {
    $job = laravel($server)->pop();
    pcntl_signal(SIGALRM, fn (): mixed => $job->delete());
    $job->getPheanstalk()->touch($job->getPheanstalkJob());
    expect(['reserve mail', 'touch 7', 'delete 7'], $server->events());
});

// Symfony has a keepalive from 7.2 on.
if (method_exists(Transport::class, 'keepalive')) {
    $script = ['put' => [[SIGALRM, "INSERTED 1\r\n"]], 'touch' => [[SIGUSR1, FakeServer::CLOSE]]];
    check('Symfony, a keepalive that meets a close', $script, function (FakeServer $server): void {
        $transport = symfony($server);
        $received = new Envelope(new stdClass(), [new BeanstalkdReceivedStamp('7', 'mail')]);
        pcntl_signal(SIGUSR1, fn (): null => null);
        pcntl_signal(SIGALRM, fn (): mixed => $transport->keepalive($received));
        $transport->send(new Envelope(new stdClass()));
        $transport->ack($received);
        expect(['put mail', 'touch 7', 'close', 'reserve-job 7', 'touch 7', 'delete 7'], $server->events());
    });
}
