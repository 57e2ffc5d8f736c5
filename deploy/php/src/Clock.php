<?php

declare(strict_types=1);

namespace Trellis;

/** A monotonic clock, which tests replace. */
class Clock
{
    public function seconds(): float
    {
        return hrtime(true) / 1e9;
    }
}
