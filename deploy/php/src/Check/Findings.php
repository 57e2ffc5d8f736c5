<?php

declare(strict_types=1);

namespace Trellis\Check;

use Closure;

/** Prints the results of `trellis:check` as they arrive, and determines its exit code. */
final class Findings
{
    private bool $hasProblem = false;

    /** @param Closure(string): mixed $printLine */
    public function __construct(private readonly Closure $printLine)
    {
    }

    public function add(Verdict $verdict, string $subject, string $text): void
    {
        $this->hasProblem = $this->hasProblem || $verdict === Verdict::Problem;
        ($this->printLine)(sprintf('%-11s  %-10s  %s', $verdict->value, $subject, $text));
    }

    public function exitCode(): int
    {
        return $this->hasProblem ? 1 : 0;
    }
}
