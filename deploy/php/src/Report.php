<?php

declare(strict_types=1);

namespace Trellis;

use Throwable;

/**
 * Describes an exception and those that it wraps, within the 8 KiB that history keeps. The root cause and the
 * application's line come first.
 */
final class Report
{
    private const BYTES_MAX = 8000;
    private const ERROR_BYTES_MAX = 400;
    /** Lists and searches use only 200 bytes of the error, so a wrapper must leave room there for its cause. */
    private const WRAPPER_BYTES_MAX = 90;
    private const EXCEPTIONS_MAX = 5;

    /**
     * @param string $name How the framework's users know the exception's class.
     * @param string $root The application's directory.
     */
    public function __construct(
        private readonly string $name,
        private readonly Throwable $error,
        private readonly bool $willRetry = false,
        private readonly string $root = '',
    ) {
    }

    public function json(): string
    {
        $chain = $this->chain();
        $error = self::cut($this->summary(end($chain)), self::ERROR_BYTES_MAX);
        $fields = ['error' => $error, 'trace' => $this->trace($chain, $error)];
        if ($this->willRetry) {
            $fields['will_retry'] = true;
        }
        return json_encode($fields, JSON_THROW_ON_ERROR);
    }

    /** @return non-empty-list<Throwable> The exceptions, from the outermost to the root cause. */
    private function chain(): array
    {
        $chain = [];
        for ($error = $this->error; $error !== null; $error = $error->getPrevious()) {
            // The last place always goes to the innermost exception.
            $chain[min(count($chain), self::EXCEPTIONS_MAX - 1)] = $error;
        }
        return $chain;
    }

    private function summary(Throwable $cause): string
    {
        $summary = $this->heading($this->error);
        // Many wrappers, such as Laravel's `QueryException`, start with the message of their cause.
        if (str_starts_with($this->error->getMessage(), $cause->getMessage())) {
            return $summary;
        }
        return self::cut($summary, self::WRAPPER_BYTES_MAX) . ' | ' . $this->heading($cause);
    }

    private function heading(Throwable $error): string
    {
        $name = $error === $this->error ? $this->name : 'Caused by ' . get_debug_type($error);
        return "$name: {$error->getMessage()}";
    }

    /** @param non-empty-list<Throwable> $chain */
    private function trace(array $chain, string $summary): string
    {
        $stacks = array_map(fn (Throwable $error) => new Stack($error, $this->root), $chain);
        $lines = array_filter(array_map(fn (Stack $stack) => $stack->applicationLine(), $stacks));
        $parts = $lines === [] ? [] : [self::cut('at ' . end($lines), self::ERROR_BYTES_MAX)];
        // Each exception gets an equal share, because one message or stack trace alone can exceed the limit.
        $share = intdiv(self::BYTES_MAX - strlen($summary . implode($parts)), count($chain));
        foreach ($chain as $index => $error) {
            $heading = $this->heading($error);
            $text = $heading === $summary ? '' : self::cut($heading, intdiv($share, 2));
            $parts[] = self::cut(trim("$text\n{$stacks[$index]->text()}"), $share);
        }
        return implode("\n\n", $parts);
    }

    /** Also replaces invalid UTF-8, because a database error can quote binary data. */
    private static function cut(string $text, int $bytes): string
    {
        $valid = json_decode(json_encode(substr($text, 0, $bytes + 1), JSON_INVALID_UTF8_SUBSTITUTE));
        if (strlen($valid) <= $bytes) {
            return $valid;
        }
        return json_decode(json_encode(substr($valid, 0, $bytes), JSON_INVALID_UTF8_IGNORE)) . ' …';
    }
}
