<?php

declare(strict_types=1);

namespace Trellis;

use Closure;
use Throwable;

/** Writes to the application's log, and lets no exception reach the worker. */
final class Log
{
    /** @param Closure(string): mixed $write */
    public function __construct(private readonly Closure $write)
    {
    }

    public function error(string $message): void
    {
        try {
            ($this->write)("Trellis: $message");
        } catch (Throwable) {
            error_log("Trellis: $message");
        }
    }

    /** Runs `$action`, and logs any exception after the words `$problem`. */
    public function guard(string $problem, Closure $action): void
    {
        try {
            $action();
        } catch (Throwable $error) {
            $this->error("$problem: {$error->getMessage()}");
        }
    }
}
