<?php

declare(strict_types=1);

namespace Trellis\Tests;

use PHPUnit\Framework\TestCase;
use Trellis\Log;
use Trellis\Servers;

final class ServersTest extends TestCase
{
    public function testOnlyAnotherServerGetsNoReports(): void
    {
        $this->assertSame([true, true], self::ask([[self::stats('trellis-node: "n1"')], [self::stats('pid: 1')]]));
        $this->assertSame([false, false], self::ask([[self::stats('pid: 1')], [FakeServer::CLOSE]]));
    }

    public function testASilentServerIsAskedAgain(): void
    {
        $this->assertSame([true, false], self::ask([[FakeServer::CLOSE], [self::stats('pid: 1')]]));
    }

    private static function stats(string $line): string
    {
        $yaml = "---\n$line\n";
        return 'OK ' . strlen($yaml) . "\r\n$yaml\r\n";
    }

    /**
     * @param list<list<string>> $replies
     * @return list<bool> Whether each of two reports is sent.
     */
    private static function ask(array $replies): array
    {
        $server = new FakeServer(['stats' => $replies]);
        $servers = new Servers(new Log(fn () => null));
        try {
            $address = "tcp://127.0.0.1:$server->port";
            return [$servers->acceptsReports($address), $servers->acceptsReports($address)];
        } finally {
            $server->stop();
        }
    }
}
