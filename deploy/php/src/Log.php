<?php

declare(strict_types=1);

namespace Trellis;

use Closure;
use Throwable;

/** Writes each problem to the application's log once, and lets no exception reach the worker. */
final class Log
{
    /** @var array<string, array<string, true>> The causes that were logged, by subject. */
    private array $logged = [];

    /** @param Closure(string): mixed $write */
    public function __construct(private readonly Closure $write)
    {
    }

    /** `$subject` and `$cause` identify the problem, because its message can differ for each job. */
    public function once(string $subject, string $cause, string $message): void
    {
        if (isset($this->logged[$subject][$cause])) {
            return;
        }
        $this->logged[$subject][$cause] = true;
        $line = "Trellis: $message (repetitions are not logged)";
        try {
            ($this->write)($line);
        } catch (Throwable) {
            error_log($line);
        }
    }

    /** Notes that the problems of `$subject` have ended, so that the next one is logged. */
    public function resolve(string $subject): void
    {
        unset($this->logged[$subject]);
    }

    /** Runs `$action`, and logs any exception after the words `$problem`. */
    public function guard(string $problem, Closure $action): void
    {
        try {
            $action();
        } catch (Throwable $error) {
            $this->once($problem, $error::class . $error->getCode(), "$problem: {$error->getMessage()}");
        }
    }
}
