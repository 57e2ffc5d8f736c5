<?php

declare(strict_types=1);

namespace Trellis;

use ErrorException;

/** Why the process is ending during a job. It is reported, and never thrown. */
final class FatalError extends ErrorException
{
    private const FATAL_TYPES = E_ERROR | E_PARSE | E_CORE_ERROR | E_COMPILE_ERROR | E_USER_ERROR;

    /** @var list<array<string, mixed>> The stack at the time of the error, which PHP records since 8.5. */
    public readonly array $frames;

    /** @param ?array{type: int, message: string, file: string, line: int, trace?: list<array<string, mixed>>} $last */
    public function __construct(?array $last)
    {
        if ($last === null || ($last['type'] & self::FATAL_TYPES) === 0) {
            $last = ['message' => 'the worker exited during the job', 'file' => '', 'line' => 0];
        }
        parent::__construct($last['message'], filename: $last['file'], line: $last['line']);
        $this->frames = $last['trace'] ?? [];
    }
}
