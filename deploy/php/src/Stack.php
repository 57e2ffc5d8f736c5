<?php

declare(strict_types=1);

namespace Trellis;

use Throwable;

/** The stack trace of one exception, in which the application's own frames stand out. */
final class Stack
{
    /** An endless recursion leaves far more frames than a report can hold. */
    private const FRAMES_MAX = 500;

    /** @var non-empty-list<array<string, mixed>> The place of the error, and then each call that led to it. */
    private readonly array $frames;

    /** @param string $root The application's directory, which is omitted from paths. */
    public function __construct(Throwable $error, private readonly string $root)
    {
        $calls = $error instanceof FatalError ? $error->frames : $error->getTrace();
        $origin = ['file' => $error->getFile(), 'line' => $error->getLine()];
        $this->frames = [$origin, ...array_slice($calls, 0, self::FRAMES_MAX)];
    }

    /** Returns the innermost line of the application, if it has one. */
    public function applicationLine(): ?string
    {
        // The outermost call is in the script that started the worker.
        foreach (array_slice($this->frames, 0, max(1, count($this->frames) - 1)) as $frame) {
            if ($this->isApplication($frame)) {
                return $this->place($frame);
            }
        }
        return null;
    }

    /** Folds each run of calls in libraries into one line. */
    public function text(): string
    {
        $lines = [$this->place($this->frames[0])];
        $folded = 0;
        foreach (array_slice($this->frames, 1) as $number => $frame) {
            if ($this->isApplication($frame)) {
                $function = ($frame['class'] ?? '') . ($frame['type'] ?? '') . $frame['function'];
                $lines[] = "#$number {$this->place($frame)} $function()";
                $folded = 0;
                continue;
            }
            if ($folded > 0) {
                array_pop($lines);
            }
            $first = $number - $folded++;
            $lines[] = $first === $number ? "#$number in a library" : "#$first to #$number in libraries";
        }
        return implode("\n", $lines);
    }

    /** @param array<string, mixed> $frame */
    private function isApplication(array $frame): bool
    {
        $file = $frame['file'] ?? '';
        // A distribution's packages are in the include path instead of `vendor`.
        foreach ([__DIR__, ...explode(PATH_SEPARATOR, (string) get_include_path())] as $directory) {
            if (str_starts_with($file, "$directory/") && !str_starts_with("$this->root/", "$directory/")) {
                return false;
            }
        }
        return $file !== '' && !str_contains('/' . $this->relative($file), '/vendor/');
    }

    /** @param array<string, mixed> $frame */
    private function place(array $frame): string
    {
        return $frame['file'] === '' ? '' : "{$this->relative($frame['file'])}:{$frame['line']}";
    }

    private function relative(string $file): string
    {
        $isInside = $this->root !== '' && str_starts_with($file, "$this->root/");
        return $isInside ? substr($file, strlen($this->root) + 1) : $file;
    }
}
