<?php

declare(strict_types=1);

namespace Trellis;

use Closure;

/** Keeps signal handlers from running in the middle of an action. */
final class Signals
{
    /**
     * Runs `$action`, and then the handlers of the signals that have arrived meanwhile, in their order.
     *
     * Blocking the signals instead would lose that order: the kernel delivers pending signals by their number, so a
     * resume (SIGCONT) and a pause (SIGUSR2) would have the same result in either order.
     */
    public static function deferDuring(Closure $action): mixed
    {
        $canDefer = function_exists('pcntl_async_signals') && function_exists('pcntl_signal_dispatch');
        if (!$canDefer || !pcntl_async_signals(false)) {
            return $action();
        }
        try {
            return $action();
        } finally {
            pcntl_async_signals(true);
            pcntl_signal_dispatch();
        }
    }
}
