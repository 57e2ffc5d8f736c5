<?php

declare(strict_types=1);

namespace Trellis\Tests;

use PHPUnit\Framework\TestCase;
use RuntimeException;
use Trellis\Api\CurlHttp;
use Trellis\Api\Nodes;
use Trellis\Client;
use Trellis\Log;
use Trellis\Report;
use Trellis\Settings;

final class ClientTest extends TestCase
{
    private FakeCluster $cluster;
    private Client $client;
    /** @var list<string> */
    private array $log = [];

    protected function setUp(): void
    {
        $this->cluster = new FakeCluster();
        $settings = new Settings(FakeCluster::URLS, convertExclude: 'customer-*, scratch');
        $log = new Log(fn (string $line) => $this->log[] = $line);
        $this->client = new Client($settings, $log, $this->cluster, $this->cluster);
    }

    public function testEachTubeIsConvertedOnceUnlessExcluded(): void
    {
        $this->convert('eu/mail', 'eu/mail', 'customer-7', 'scratch', 'scratch2');
        $expected = ['http://a/v1/queues/eu%2Fmail/convert', 'http://a/v1/queues/scratch2/convert'];
        self::assertSame($expected, $this->cluster->requests);
    }

    public function testAnOutageDelaysManyConversionsOnceAndAllAreRepeated(): void
    {
        $this->cluster->freeze();
        $this->convert('high', '7', 'low');
        self::assertEqualsWithDelta(2.0, $this->cluster->now, 0.001);
        $this->cluster->frozen = [];
        $this->cluster->requests = [];
        $this->cluster->now += 30;
        $this->client->converter->retryFailed();
        self::assertCount(3, array_unique($this->cluster->requests));
    }

    public function testARefusedConversionIsRepeatedRarelyAndLoggedOnce(): void
    {
        $this->cluster->refuse('convert', 409, 'conversion_limit');
        for (; $this->cluster->now < 600; $this->cluster->now++) {
            $this->convert('mail');
        }
        self::assertCount(2, $this->cluster->requests);
        self::assertCount(1, $this->log);
    }

    public function testAnObjectionIsLoggedOnce(): void
    {
        $this->cluster->answers['convert'] = [200, '{"converted": false, "objection": "mail drops jobs"}'];
        for (; $this->cluster->now < 900; $this->cluster->now += 300) {
            $this->client->converter->convertIfDue('mail');
        }
        self::assertCount(3, $this->cluster->requests);
        self::assertCount(1, $this->log);
    }

    public function testAnExceptionThatNamesEachJobIsLoggedOnce(): void
    {
        $log = new Log(fn (string $line) => $this->log[] = $line);
        foreach (['failed_jobs', 'failed_jobs', 'tenant'] as $job => $problem) {
            $log->guard($problem, fn () => throw new RuntimeException("job $job"));
        }
        self::assertCount(2, $this->log);
    }

    public function testADeletedQueueIsConvertedAgain(): void
    {
        $this->convert('mail');
        $this->cluster->refuse('report', 404, 'queue_not_found');
        $this->report();
        $this->convert('mail');
        self::assertSame(['convert', 'report', 'convert'], array_map('basename', $this->cluster->requests));
    }

    public function testAReportNamesItsAttemptAndARefusalIsLoggedOnce(): void
    {
        $this->cluster->refuse('report', 409, 'not_kept');
        $report = new Report('Error', new RuntimeException());
        $this->client->report('mail', '7', 1, $report);
        $this->client->reportOrDefer('mail', '7', 2, $report);
        $url = 'http://a/v1/queues/mail/messages/7/report';
        self::assertSame(["$url?attempt=1", "$url?attempt=2"], $this->cluster->requests);
        self::assertCount(1, $this->log);
    }

    public function testOnlyAJobConfirmsAnOldConversion(): void
    {
        $this->convert('mail');
        $this->cluster->now += 300;
        $this->convert('mail');
        self::assertCount(1, $this->cluster->requests);
        $this->client->converter->convertIfDue('mail');
        $this->client->converter->convertIfDue('mail');
        self::assertCount(2, $this->cluster->requests);
    }

    public function testABatchWaitsOnceBeforeItIsAcknowledged(): void
    {
        $this->cluster->freeze();
        foreach (range(1, 100) as $id) {
            $this->client->reportOrDefer('mail', "$id", 1, new Report('Error', new RuntimeException()));
            $this->client->supersede('mail', "10$id");
        }
        self::assertEqualsWithDelta(1.0, $this->cluster->now, 0.001);
        $this->cluster->frozen = [];
        $this->cluster->requests = [];
        $this->client->flush();
        $this->client->flush();
        self::assertCount(200, $this->cluster->requests);
        self::assertSame([], $this->log);
    }

    public function testALoadBalancerIsTriedAgainUnlessItRefuses(): void
    {
        $nodes = new Nodes(new Settings('http://a'), $this->cluster, $this->cluster);
        foreach ([[503, 'unavailable', 3], [403, 'not_allowed', 1]] as [$status, $code, $attempts]) {
            $this->cluster->requests = [];
            $this->cluster->refuse('report', $status, $code);
            $nodes->post('/report', '', 5.0);
            self::assertCount($attempts, $this->cluster->requests);
        }
    }

    public function testTheTokenDoesNotGoToAnOutboundProxy(): void
    {
        $node = stream_socket_server('tcp://127.0.0.1:0');
        $proxy = stream_socket_server('tcp://127.0.0.1:0');
        $url = 'http://' . stream_socket_get_name($node, false);
        putenv('http_proxy=http://' . stream_socket_get_name($proxy, false));
        putenv('no_proxy=invalid');
        (new CurlHttp(new Settings($url, 'secret')))->post($url, '/', '', 0.1);
        self::assertFalse(@stream_socket_accept($proxy, 0));
    }

    public function testFrozenNodesDelayOnlyTheFirstReport(): void
    {
        $this->cluster->frozen = ['http://a', 'http://b'];
        self::assertSame([4.0, 0.0], [$this->report(), $this->report()]);
        self::assertSame([], $this->log);
    }

    public function testReportsWaitLessDuringAnOutageAndResumeAtItsEnd(): void
    {
        $this->cluster->freeze();
        self::assertSame([5.0, 0.5, 0.5], [$this->report(), $this->report(), $this->report()]);
        $this->cluster->frozen = [];
        $this->report();
        self::assertCount(1, preg_grep('/^Trellis: lost a report/', $this->log));
        $this->cluster->freeze();
        self::assertSame(5.0, $this->report());
        self::assertCount(2, $this->log);
    }

    public function testAnotherWebServerDoesNotSwallowAReport(): void
    {
        $this->cluster->answers['report'] = [200, '<html>'];
        $this->report();
        self::assertCount(1, $this->log);
    }

    public function testARequestToASilentServerEndsEvenWithNoTimeLeft(): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $url = 'http://' . stream_socket_get_name($server, false);
        self::assertSame(0, (new CurlHttp(new Settings($url)))->post($url, '/', '', 0.0)->status);
    }

    public function testABrokenLoggerDoesNotReachTheWorker(): void
    {
        $file = tmpfile();
        $previous = ini_set('error_log', stream_get_meta_data($file)['uri']);
        $throw = fn () => throw new RuntimeException('disk full');
        (new Log($throw))->guard('lost a report', $throw);
        ini_set('error_log', (string) $previous);
        self::assertStringContainsString('Trellis: lost a report: disk full', stream_get_contents($file));
    }

    private function convert(string ...$queues): void
    {
        foreach ($queues as $queue) {
            $this->client->converter->convertIfNew($queue);
            $this->client->converter->retryFailed();
        }
    }

    /** Returns how long the worker waited. */
    private function report(): float
    {
        $start = $this->cluster->now;
        $this->client->report('mail', '1', null, new Report('Error', new RuntimeException()));
        return round($this->cluster->now - $start, 3);
    }
}
