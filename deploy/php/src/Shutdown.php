<?php

declare(strict_types=1);

namespace Trellis;

use Closure;
use ReflectionProperty;

/** Gives a worker the last word after a fatal error or a call of `exit`. */
final class Shutdown
{
    /** PHP takes memory in chunks of 2 MiB, so a smaller reserve may free nothing that it can use. */
    private const RESERVE_BYTES = 4 << 20;

    private ?int $pid = null;

    /**
     * @param class-string $errorHandler The framework's class that handles fatal errors.
     * @param Closure(FatalError): void $action
     */
    public function __construct(private readonly string $errorHandler, private readonly Closure $action)
    {
    }

    /** Call this before each job. */
    public function watch(): void
    {
        if ($this->pid === null) {
            register_shutdown_function($this->run(...));
            $this->enlargeReserve();
        }
        $this->pid = (int) getmypid();
    }

    private function run(): void
    {
        // A process that the job has forked inherits this function and the connection, while the job goes on.
        if ($this->pid !== (int) getmypid()) {
            return;
        }
        if (function_exists('ini_set')) {
            ini_set('memory_limit', '-1');
        }
        ($this->action)(new FatalError(error_get_last()));
    }

    /**
     * The framework's shutdown function runs first, and frees a reserve of only 32 KiB. If it then runs out of memory
     * too, PHP calls no further function.
     */
    private function enlargeReserve(): void
    {
        if (!property_exists($this->errorHandler, 'reservedMemory')) {
            return;
        }
        $reserve = new ReflectionProperty($this->errorHandler, 'reservedMemory');
        if ($reserve->isStatic() && is_string($reserve->getValue())) {
            $reserve->setValue(null, str_repeat('x', self::RESERVE_BYTES));
        }
    }
}
