<?php

declare(strict_types=1);

namespace Trellis\Tests;

use DomainException;
use PHPUnit\Framework\TestCase;
use RuntimeException;
use Trellis\FatalError;
use Trellis\Report;

final class ReportTest extends TestCase
{
    public function testTheInnermostExceptionFitsIntoHistory(): void
    {
        $error = new DomainException('the key has expired');
        for ($depth = 1; $depth <= 20; $depth++) {
            $error = new RuntimeException(str_repeat('é', 9000), 0, $error);
            $report = json_decode((new Report('Error', $error))->json());
            self::assertStringStartsWith('at ' . __FILE__, $report->trace);
            self::assertStringContainsString('the key has expired', substr($report->error, 0, 200));
            self::assertStringContainsString('Caused by DomainException: the key has expired', $report->trace);
            self::assertLessThan(8192, strlen($report->error . $report->trace));
        }
    }

    public function testTheApplicationsLineComesFirstAndLibrariesAreFolded(): void
    {
        $library = ['file' => '/srv/shop/vendor/orm/Query.php', 'line' => 9, 'function' => 'run'];
        $job = ['file' => '/srv/shop/app/Job.php', 'line' => 27, 'function' => 'save'];
        $trace = [...array_fill(0, 300, $library), $job, $library];
        $error = new FatalError(['type' => E_ERROR, 'message' => 'no memory', 'trace' => $trace] + $library);
        $report = json_decode((new Report('FatalError', $error, root: '/srv/shop'))->json());
        $stack = "vendor/orm/Query.php:9\n#0 to #299 in libraries\n#300 app/Job.php:27 save()\n#301 in a library";
        self::assertSame(['FatalError: no memory', "at app/Job.php:27\n\n$stack"], [$report->error, $report->trace]);
    }

    public function testAnEarlierWarningIsNotBlamedForAnExit(): void
    {
        $error = new FatalError(['type' => E_WARNING, 'message' => 'undefined', 'file' => 'a.php', 'line' => 1]);
        self::assertSame('the worker exited during the job', $error->getMessage());
    }

    public function testBinaryDataIsReplaced(): void
    {
        $report = json_decode((new Report('Error', new RuntimeException("row \xff")))->json());
        self::assertSame("Error: row \u{fffd}", $report->error);
    }
}
