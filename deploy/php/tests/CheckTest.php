<?php

declare(strict_types=1);

namespace Trellis\Tests;

use Closure;
use PHPUnit\Framework\TestCase;
use Trellis\Check\ApiCheck;
use Trellis\Check\ConnectionCheck;
use Trellis\Check\Findings;
use Trellis\Check\Server;
use Trellis\Check\TimeoutCheck;
use Trellis\Check\Verdict;
use Trellis\Settings;

final class CheckTest extends TestCase
{
    public function testTheServerIsJudgedByItsGreetingAndStats(): void
    {
        $stats = ['trellis-node' => 'one', 'max-job-size' => '1048576'];
        $cases = [
            ['UNKNOWN_COMMAND', $stats, '/^(ok .*\n){3}exit 0/'],
            ['WELCOME', $stats, '/PROBLEM +proxy .*trellis proxy.*exit 1/s'],
            ['UNAVAILABLE', ['draining' => 'true'] + $stats, '/^PROBLEM +connection .*\nPROBLEM +proxy/'],
            ['UNKNOWN_COMMAND', ['max-job-size' => '65535'] + $stats, '/warning .*65,535.*body_bytes_max.*\nexit 0/'],
            ['UNKNOWN_COMMAND', ['max-job-size' => '65535'], '/^PROBLEM .*not Trellis.*\n(not checked .*\n){2}exit 1/'],
        ];
        foreach ($cases as [$greeting, $fields, $expected]) {
            self::assertPrints($expected, function (Findings $findings) use ($greeting, $fields): void {
                (new ConnectionCheck($findings, 'DSN', Verdict::Problem))->judge('a:1', new Server($greeting, $fields));
            });
        }
    }

    public function testEachRefusalNamesItsFixOnce(): void
    {
        $cases = [
            ['settle', 401, 'no_token', 'TRELLIS_TOKEN'],
            ['settle', 400, 'malformed', 'Rename'],
            ['convert', 403, 'not_allowed', 'consume,convert'],
            ['convert', 404, 'route_not_found', 'Upgrade'],
            ['convert', 409, 'conversion_limit', 'TRELLIS_CONVERT_EXCLUDE'],
        ];
        foreach ($cases as [$action, $status, $code, $fix]) {
            $cluster = new FakeCluster();
            $cluster->refuse($action, $status, $code);
            $pattern = "~^PROBLEM .* high, low at http://a, http://b, http://c: HTTP $status.*$fix.*\nexit 1~";
            self::assertApiCheck($pattern, $cluster, ['high', 'low']);
        }
    }

    public function testAnObjectionOfAnyNodeIsAProblem(): void
    {
        $cluster = new FakeCluster();
        $cluster->answers['http://b'] = [200, '{"converted": false, "objection": "mail drops jobs"}'];
        self::assertApiCheck('/^(ok +token .*\n){3}PROBLEM +queue +mail drops jobs\nexit 1/', $cluster);
    }

    public function testEveryUrlMustBeTrellisAndNothingIsConverted(): void
    {
        $cluster = new FakeCluster();
        $cluster->answers['http://b'] = [200, '<html>'];
        self::assertApiCheck('/^(ok .*\n){2}PROBLEM .*\nnot checked +token .*\nexit 1/', $cluster);
        self::assertSame([], preg_grep('/convert$/', $cluster->requests));
    }

    public function testANodeThatIsDownIsAWarningWhileAnotherAnswers(): void
    {
        $cluster = new FakeCluster();
        $cluster->frozen = ['http://a'];
        $cluster->refuse('http://b', 503, 'unavailable');
        self::assertApiCheck('/^ok .*\n(warning .*\nnot checked .*\n){2}exit 0/', $cluster);
        self::assertApiCheck('~http://b: HTTP 503.*trellis status~', $cluster);
        $cluster->frozen[] = 'http://c';
        self::assertApiCheck('/^(PROBLEM .*\nnot checked .*\n){3}exit 1/', $cluster);
    }

    public function testTheDefaultPortIsSuggestedForAnyOtherPort(): void
    {
        $cases = ['http://a' => 'is 11303', 'http://a:11300' => 'is 11303', 'http://a:11303' => 'TRELLIS_CA_FILE'];
        $cluster = new FakeCluster();
        $cluster->frozen = array_keys($cases);
        foreach ($cases as $url => $ending) {
            self::assertApiCheck("/^PROBLEM .*$ending\n/", $cluster, urls: $url);
        }
    }

    public function testASpaceAroundAQueueNameIsPointedOut(): void
    {
        $pattern = '/^PROBLEM +queue +" low" .*space.*\n(ok .*\n){3}exit 1/';
        self::assertApiCheck($pattern, new FakeCluster(), ['high', ' low']);
    }

    public function testATimeoutMustBeBelowTheTimeToRun(): void
    {
        $cases = [['80', 'ok'], ['89', 'warning'], ['90', 'PROBLEM'], ['0', 'PROBLEM'], ['2m', 'PROBLEM']];
        foreach ($cases as [$seconds, $verdict]) {
            $check = fn (Findings $findings) => (new TimeoutCheck($findings, 'ttr', 90))->run('--timeout', $seconds);
            self::assertPrints("/^$verdict /", $check);
        }
    }

    /** @param non-empty-list<string> $queues */
    private static function assertApiCheck(
        string $pattern,
        FakeCluster $cluster,
        array $queues = ['mail'],
        string $urls = FakeCluster::URLS,
    ): void {
        self::assertPrints($pattern, function (Findings $findings) use ($cluster, $queues, $urls): void {
            (new ApiCheck($findings, new Settings($urls), $cluster))->run($queues);
        });
    }

    private static function assertPrints(string $pattern, Closure $check): void
    {
        $output = '';
        $findings = new Findings(function (string $line) use (&$output): void {
            $output .= "$line\n";
        });
        $check($findings);
        $output .= "exit {$findings->exitCode()}";
        // PHPUnit 8.5, which GitHub's runners have, and PHPUnit 10 share no assertion for patterns.
        self::assertSame(1, preg_match($pattern, $output), "$pattern does not match:\n$output");
    }
}
