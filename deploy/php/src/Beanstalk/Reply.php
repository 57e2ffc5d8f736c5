<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

/** A server's complete reply to one command. */
final class Reply
{
    /** Neither `$line` nor `$body` includes the final CRLF. */
    public function __construct(public readonly string $line, public readonly ?string $body = null)
    {
    }
}
