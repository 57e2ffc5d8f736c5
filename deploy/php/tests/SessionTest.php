<?php

declare(strict_types=1);

namespace Trellis\Tests;

use PHPUnit\Framework\TestCase;
use RuntimeException;
use Trellis\Beanstalk\ConnectionError;
use Trellis\Beanstalk\Session;

/**
 * @requires extension pcntl
 * @requires extension posix
 * @requires extension sockets
 */
final class SessionTest extends TestCase
{
    private const PUT = "put 0 0 60 2\r\n{}\r\n";
    private const RESERVE = "reserve-with-timeout 5\r\n";
    private const JOB = "RESERVED 7 4\r\na\r\nb\r\n";
    private const SIGNALS = [SIGUSR2, SIGCONT];

    private FakeServer $server;
    private Session $session;
    /** @var list<int> */
    private array $handled = [];
    private bool $wasAsync;

    protected function setUp(): void
    {
        $this->wasAsync = pcntl_async_signals(true);
        foreach (self::SIGNALS as $signal) {
            pcntl_signal($signal, fn (int $signal) => $this->handled[] = $signal);
        }
    }

    protected function tearDown(): void
    {
        $this->server->stop();
        foreach (self::SIGNALS as $signal) {
            pcntl_signal($signal, SIG_DFL);
        }
        pcntl_async_signals($this->wasAsync);
    }

    public function testSignalsDuringAReplyKeepTheirOrder(): void
    {
        $this->start(['reserve-with-timeout' => [
            [SIGUSR2, "RESERVED 7 4\r\na\r", SIGCONT, "\nb\r\n"],
            [SIGCONT, 'RESERVED 7', SIGUSR2, " 4\r\na\r\nb\r\n"],
        ]]);
        self::assertSame("a\r\nb", $this->session->run(self::RESERVE)->body);
        self::assertSame([SIGUSR2, SIGCONT], $this->handled);
        self::assertSame("a\r\nb", $this->session->run(self::RESERVE)->body);
        self::assertSame([SIGUSR2, SIGCONT, SIGCONT, SIGUSR2], $this->handled);
    }

    public function testAHandlerGetsTheReplyToItsOwnCommand(): void
    {
        $this->start(['put' => [[SIGUSR2, "INSERTED 8\r\n"]]]);
        pcntl_signal(SIGUSR2, function () use (&$touch): void {
            $touch = $this->session->run("touch 7\r\n");
        });
        self::assertSame('INSERTED 8', $this->session->run(self::PUT)->line);
        self::assertSame('TOUCHED', $touch->line);
    }

    public function testAHandlerThatThrowsLeavesTheConnectionInStep(): void
    {
        $this->start(['put' => [[SIGUSR2, "INSERTED 8\r\n"]]]);
        pcntl_signal(SIGUSR2, fn () => throw new RuntimeException('interrupted'));
        self::assertSame('interrupted', $this->failureOf(self::PUT)->getMessage());
        self::assertSame('INSERTED 1', $this->session->run(self::PUT)->line);
    }

    public function testAConnectionThatEndsAnywhereInAReplyIsReplaced(): void
    {
        $endings = [];
        foreach (range(0, strlen(self::JOB) - 1) as $size) {
            $endings[] = [SIGUSR2, substr(self::JOB, 0, $size), FakeServer::CLOSE];
            $endings[] = [substr(self::JOB, 0, $size), FakeServer::RESET];
        }
        $this->start(['reserve-with-timeout' => $endings]);
        foreach (array_keys($endings) as $index) {
            self::assertTrue($this->failureOf(self::RESERVE)->wasClosed, "ending $index");
        }
        self::assertSame('TIMED_OUT', $this->session->run(self::RESERVE)->line);
    }

    public function testANewConnectionHasTheTubesOfTheOldOne(): void
    {
        $this->start(['put' => [[FakeServer::RESET]]]);
        foreach (['use mail', 'watch a', 'watch 5', 'ignore default'] as $command) {
            $this->session->run("$command\r\n");
        }
        $this->failureOf(self::PUT);
        $this->session->run(self::PUT);
        $this->session->run(self::RESERVE);
        self::assertSame(['put mail', 'reset', 'put mail', 'reserve a 5'], $this->server->events());
    }

    public function testACommandDoesNotRunIfItsTubeIsRefused(): void
    {
        $this->start(['use' => [["USING mail\r\n"], ["OUT_OF_MEMORY\r\n"]]]);
        $this->session->run("use mail\r\n");
        $this->session->disconnect();
        self::assertSame('OUT_OF_MEMORY', $this->session->run(self::PUT)->line);
        $this->session->run("use other\r\n");
        $this->session->run(self::PUT);
        self::assertSame(['put other'], $this->server->events());
    }

    public function testAProducerDoesNotNoticeTheEndOfAnIdleConnection(): void
    {
        $this->start(['put' => [["INSERTED 8\r\n", FakeServer::CLOSE], ["INSERTED 9\r\n", FakeServer::RESET]]]);
        $this->session->run(self::PUT);
        $this->server->awaitEvent('close');
        self::assertSame('INSERTED 9', $this->session->run(self::PUT)->line);
        $this->server->awaitEvent('reset');
        self::assertSame('INSERTED 1', $this->session->run(self::PUT)->line);
    }

    public function testAWorkerNoticesTheEndOfItsConnection(): void
    {
        $this->start(['reserve-with-timeout' => [[self::JOB, FakeServer::RESET]]]);
        $this->session->run(self::RESERVE);
        $this->server->awaitEvent('reset');
        // PHPUnit, like Laravel, turns a notice of `fwrite` into an exception.
        self::assertInstanceOf(ConnectionError::class, $this->failureOf("touch 7\r\n"));
        self::assertSame('TOUCHED', $this->session->run("touch 7\r\n")->line);
    }

    public function testACommandAfterAFatalErrorGetsItsOwnReply(): void
    {
        $this->start(['reserve-with-timeout' => [["RESERVED 7 9000000\r\n" . str_repeat('x', 9_000_000) . "\r\n"]]]);
        $code = <<<'PHP'
            require $argv[1];
            $session = new Trellis\Beanstalk\Session($argv[2]);
            register_shutdown_function(function () use ($session): void {
                ini_set('memory_limit', '-1');
                echo error_get_last()['type'], ' ', $session->run("touch 7\r\n")->line;
            });
            $session->run("reserve-with-timeout 5\r\n");
            PHP;
        $words = [PHP_BINARY, '-n', '-d', 'memory_limit=4M', '-d', 'error_reporting=0', '-r', $code];
        array_push($words, __DIR__ . '/bootstrap.php', "tcp://127.0.0.1:{$this->server->port}");
        self::assertSame(E_ERROR . ' TOUCHED', shell_exec(implode(' ', array_map('escapeshellarg', $words))));
    }

    public function testASilentServerIsGivenUp(): void
    {
        $this->start(['put' => [[SIGUSR2]]], replySeconds: 1);
        self::assertStringEndsWith('did not answer in time', $this->failureOf(self::PUT)->getMessage());
    }

    public function testAMalformedReplyEndsTheConnection(): void
    {
        $replies = [["BAD_FORMAT\r\nUNKNOWN_COMMAND\r\n"], ["OK 1\r\nabc"], [str_repeat('x', 2000)]];
        $this->start(['put' => $replies]);
        foreach (array_keys($replies) as $index) {
            self::assertStringContainsString('malformed', $this->failureOf(self::PUT)->getMessage(), "reply $index");
        }
        self::assertSame('INSERTED 1', $this->session->run(self::PUT)->line);
    }

    /** @param array<string, list<list<int|string>>> $script */
    private function start(array $script, int $replySeconds = 30): void
    {
        $this->server = new FakeServer($script);
        $this->session = new Session("tcp://127.0.0.1:{$this->server->port}", replySeconds: $replySeconds);
    }

    private function failureOf(string $command): RuntimeException
    {
        try {
            $reply = $this->session->run($command);
        } catch (RuntimeException $error) {
            return $error;
        }
        self::fail("the command got $reply->line");
    }
}
