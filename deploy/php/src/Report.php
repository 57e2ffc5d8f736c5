<?php

declare(strict_types=1);

namespace Trellis;

use Throwable;

/** Describes an exception and those that it wraps, within the 8 KiB that history keeps. */
final class Report
{
    private const BYTES_MAX = 8000;
    private const ERROR_BYTES_MAX = 4000;
    private const EXCEPTIONS_MAX = 5;

    /** @param string $name How the framework's users know the exception's class. */
    public function __construct(
        private readonly string $name,
        private readonly Throwable $error,
        private readonly bool $willRetry = false,
    ) {
    }

    public function json(): string
    {
        $error = substr("$this->name: {$this->error->getMessage()}", 0, self::ERROR_BYTES_MAX);
        $fields = ['error' => $error, 'trace' => $this->trace(self::BYTES_MAX - strlen($error))];
        if ($this->willRetry) {
            $fields['will_retry'] = true;
        }
        // A database error can quote binary data.
        return json_encode($fields, JSON_INVALID_UTF8_SUBSTITUTE | JSON_THROW_ON_ERROR);
    }

    /** Gives each exception an equal share, because the outermost stack trace alone can exceed the limit. */
    private function trace(int $bytes): string
    {
        $chain = [];
        for ($error = $this->error; $error !== null; $error = $error->getPrevious()) {
            // The last place always goes to the innermost exception.
            $chain[min(count($chain), self::EXCEPTIONS_MAX - 1)] = $error;
        }
        $share = intdiv($bytes, count($chain));
        $parts = [];
        foreach ($chain as $error) {
            $text = "{$error->getFile()}:{$error->getLine()}\n{$error->getTraceAsString()}";
            if ($error !== $this->error) {
                $message = substr($error->getMessage(), 0, intdiv($share, 2));
                $text = 'Caused by ' . get_debug_type($error) . ": $message\n$text";
            }
            $parts[] = strlen($text) > $share ? substr($text, 0, $share) . ' …' : $text;
        }
        return implode("\n\n", $parts);
    }
}
