<?php

declare(strict_types=1);

namespace Trellis\Tests;

use PHPUnit\Framework\TestCase;
use Trellis\Limits;

final class LimitsTest extends TestCase
{
    public function testANegativeDelayIsNoDelay(): void
    {
        self::assertSame([0, 0, 7, 2 ** 32 - 1], array_map(Limits::delay(...), [-5, 0, 7, 2 ** 32 - 1]));
    }

    public function testADelayBeyondTheProtocolIsRefused(): void
    {
        $this->expectExceptionMessage('delay in seconds must be between 0 and 4294967295, but is 4294967296');
        Limits::delay(2 ** 32);
    }

    public function testAnyOtherNegativeNumberIsRefused(): void
    {
        $this->expectExceptionMessage('ttr must be between');
        Limits::number('ttr', -1);
    }
}
