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

/** Ends an attempt as the worker's environment says. `$dispatch` sends a `Success` with a delay in seconds. */
function attempt(Fate $job, Closure $postpone, Closure $dispatch): void
{
    match (getenv('OUTCOME')) {
        'succeed' => null,
        // Database errors can quote binary data, which JSON cannot encode.
        'throw' => throw new DomainException("card declined \xff", 0, new LogicException('the key has expired')),
        'postpone' => $postpone(),
        'hang' => sleep(600),
        'die' => posix_kill(getmypid(), SIGKILL),
        'exhaust' => exhaust_memory(),
        'exit' => exit(3),
        'fork' => pcntl_fork() === 0 ? exit(0) : pcntl_wait($status),
        'dispatch_late' => $job instanceof Success ?: $dispatch(-5),
        'dispatch_far' => journal_refusal(fn () => $dispatch(2 ** 32)),
        'fan_out' => fan_out($dispatch),
    };
}

/** Small allocations leave no memory for the shutdown functions. */
function exhaust_memory(): never
{
    ini_set('memory_limit', '96M');
    for ($list = null; ; $list = (object) ['next' => $list, 'text' => str_repeat('x', 300)]);
}

function fan_out(Closure $dispatch): never
{
    while (true) {
        $dispatch(3600);
    }
}

function journal_refusal(Closure $action): void
{
    try {
        $action();
    } catch (InvalidArgumentException $error) {
        journal('refused', $error->getMessage());
    }
}

/** Records one of the framework's events. */
function journal(string $name, string $event): void
{
    file_put_contents('journal', "$name $event\n", FILE_APPEND);
}
