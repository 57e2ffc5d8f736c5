<?php

declare(strict_types=1);

namespace Trellis\Check;

/** Checks that a job ends before its time to run does, after which a second worker would get it. */
final class TimeoutCheck
{
    /** Covers the package's longest waits for a conversion and a report. */
    private const MARGIN_SECONDS = 10;

    /** @param string $setting The name of the time to run in the framework. */
    public function __construct(
        private readonly Findings $findings,
        private readonly string $setting,
        private readonly int $timeToRun,
    ) {
    }

    /** @param string $seconds The timeout called `$name`, where 0 means none. */
    public function run(string $name, string $seconds): void
    {
        $limit = "$this->setting ($this->timeToRun s)";
        $needed = (int) $seconds + self::MARGIN_SECONDS;
        [$verdict, $text] = match (true) {
            preg_match('/^\d+$/', $seconds) !== 1
                => [Verdict::Problem, "$name is \"$seconds\". Give a whole number of seconds"],
            (int) $seconds === 0
                => [Verdict::Problem, "$name is unlimited, so a long job can run twice. Set it below $limit"],
            (int) $seconds >= $this->timeToRun
                => [Verdict::Problem, "$name is $seconds s, so a long job can run twice. Raise $limit to $needed s"],
            $needed > $this->timeToRun
                => [Verdict::Warning, "$name ($seconds s) leaves little time for a report. Raise $limit to $needed s"],
            default => [Verdict::Ok, "$name ($seconds s) is below $limit"],
        };
        $this->findings->add($verdict, 'timeout', $text);
    }
}
