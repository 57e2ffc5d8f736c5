<?php

declare(strict_types=1);

namespace Trellis;

use InvalidArgumentException;

/**
 * Keeps the numbers of a `put` within the protocol's range. A node refuses any other number, and then reads the job's
 * body as a command, after which the client takes each reply for that of the next command.
 */
final class Limits
{
    private const NUMBER_MAX = 4_294_967_295;

    /** A negative delay is a time in the past, so the job is due. */
    public static function delay(int $seconds): int
    {
        return self::number("a job's delay in seconds", max(0, $seconds));
    }

    /** @throws InvalidArgumentException if a node would refuse the value. */
    public static function number(string $name, int $value): int
    {
        if ($value < 0 || $value > self::NUMBER_MAX) {
            throw new InvalidArgumentException("$name must be between 0 and " . self::NUMBER_MAX . ", but is $value");
        }
        return $value;
    }
}
