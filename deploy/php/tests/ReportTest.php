<?php

declare(strict_types=1);

namespace Trellis\Tests;

use DomainException;
use PHPUnit\Framework\TestCase;
use RuntimeException;
use Trellis\Report;

final class ReportTest extends TestCase
{
    public function testTheInnermostExceptionFitsIntoHistory(): void
    {
        $error = new DomainException('the key has expired');
        for ($depth = 1; $depth <= 20; $depth++) {
            $error = new RuntimeException(str_repeat('é', 9000), 0, $error);
            $report = json_decode((new Report('Error', $error))->json());
            self::assertStringStartsWith(__FILE__, $report->trace);
            self::assertStringContainsString('Caused by DomainException: the key has expired', $report->trace);
            self::assertLessThan(8192, strlen($report->error . $report->trace));
        }
    }

    public function testBinaryDataIsReplaced(): void
    {
        $report = json_decode((new Report('Error', new RuntimeException("row \xff")))->json());
        self::assertSame("Error: row \u{fffd}", $report->error);
    }
}
