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
        $stats = ['trellis-node' => 'one', 'trellis-feature-level' => '4', 'max-job-size' => '1048576'];
        $cases = [
            ['UNKNOWN_COMMAND', $stats, '/^(ok .*\n){3}exit 0/'],
            ['WELCOME', $stats, '/PROBLEM +proxy .*trellis proxy.*exit 1/s'],
            ['UNAVAILABLE', ['draining' => 'true'] + $stats, '/^PROBLEM +connection .*\nPROBLEM +proxy/'],
            ['UNKNOWN_COMMAND', ['trellis-feature-level' => '3'] + $stats, '/not checked +proxy/'],
            ['UNKNOWN_COMMAND', ['max-job-size' => '65535'] + $stats, '/warning .*65,535.*body_bytes_max.*\nexit 0/'],
            ['UNKNOWN_COMMAND', ['max-job-size' => '65535'], '/^PROBLEM .*not Trellis.*\n(not checked .*\n){2}exit 1/'],
        ];
        foreach ($cases as [$greeting, $fields, $expected]) {
            self::assertPrints($expected, function (Findings $findings) use ($greeting, $fields): void {
                (new ConnectionCheck($findings, 'DSN', Verdict::Problem))->judge('a:1', new Server($greeting, $fields));
            });
        }
    }

    public function testEachRefusalNamesItsFix(): void
    {
        $cases = [
            ['settle', 401, 'no_token', 'TRELLIS_TOKEN'],
            ['settle', 400, 'malformed', 'Rename'],
            ['settle', 503, 'unavailable', 'trellis status'],
            ['convert', 403, 'not_allowed', 'consume,convert'],
            ['convert', 404, 'route_not_found', 'Upgrade'],
            ['convert', 409, 'conversion_limit', 'TRELLIS_CONVERT_EXCLUDE'],
        ];
        foreach ($cases as [$action, $status, $code, $fix]) {
            $cluster = new FakeCluster();
            $cluster->refuse($action, $status, $code);
            self::assertApiCheck("/^(PROBLEM .*$fix.*\n){3}exit 1/", $cluster);
        }
    }

    public function testEveryUrlMustBeTrellisAndNothingIsConverted(): void
    {
        $cluster = new FakeCluster();
        $cluster->frozen = ['http://b'];
        self::assertApiCheck('/^ok .*\nPROBLEM .*\nnot checked +token .*\nok .*\nexit 1/', $cluster);
        self::assertSame([], preg_grep('/convert$/', $cluster->requests));
        $cluster->answers['settle'] = [200, '<html>'];
        self::assertApiCheck('/^(PROBLEM .*\nnot checked .*\n){3}exit 1/', $cluster);
    }

    public function testATimeoutMustBeBelowTheTimeToRun(): void
    {
        $cases = [['80', 'ok'], ['89', 'warning'], ['90', 'PROBLEM'], ['0', 'PROBLEM'], ['2m', 'PROBLEM']];
        foreach ($cases as [$seconds, $verdict]) {
            $check = fn (Findings $findings) => (new TimeoutCheck($findings, 'ttr', 90))->run('--timeout', $seconds);
            self::assertPrints("/^$verdict /", $check);
        }
    }

    private static function assertApiCheck(string $pattern, FakeCluster $cluster): void
    {
        self::assertPrints($pattern, function (Findings $findings) use ($cluster): void {
            (new ApiCheck($findings, new Settings(FakeCluster::URLS), $cluster))->run(['mail']);
        });
    }

    private static function assertPrints(string $pattern, Closure $check): void
    {
        $output = '';
        $findings = new Findings(function (string $line) use (&$output): void {
            $output .= "$line\n";
        });
        $check($findings);
        self::assertMatchesRegularExpression($pattern, "{$output}exit {$findings->exitCode()}");
    }
}
