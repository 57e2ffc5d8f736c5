<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

use RuntimeException;

/** A command has got no usable reply, so its outcome is unknown. */
final class ConnectionError extends RuntimeException
{
    /** @param bool $wasClosed Whether an established connection has ended, as opposed to a timeout or a refusal. */
    public function __construct(string $message, public readonly bool $wasClosed = false)
    {
        parent::__construct($message);
    }
}
