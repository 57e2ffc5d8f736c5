<?php

// One class for each fate, so that Trellis counts each under its own name. The framework's fixture defines `Fate`.

final class Success extends Fate {}
final class SuccessAfterRetries extends Fate {}
final class GivenUp extends Fate {}
final class Postponed extends Fate {}
final class TimedOut extends Fate {}
final class WorkerKilled extends Fate {}
final class RetriedByFramework extends Fate {}
final class RetriedInTrellis extends Fate {}

/** Ends an attempt as the worker's environment says. */
function attempt(Closure $postpone): void
{
    match (getenv('OUTCOME')) {
        'succeed' => null,
        // Database errors can quote binary data, which JSON cannot encode.
        'throw' => throw new DomainException("card declined \xff", 0, new LogicException('the key has expired')),
        'postpone' => $postpone(),
        'hang' => sleep(600),
        'die' => posix_kill(getmypid(), SIGKILL),
    };
}

/** Records one of the framework's events. */
function journal(string $name, string $event): void
{
    file_put_contents('journal', "$name $event\n", FILE_APPEND);
}
