<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Illuminate\Contracts\Mail\Mailable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\Attributes\Timeout;
use Illuminate\Support\Facades\File;
use ReflectionClass;
use Throwable;
use Trellis\Check\Findings;
use Trellis\Check\Verdict;

/** Finds the timeouts that the classes in `app` declare, which override the worker's `--timeout`. */
final class JobTimeouts
{
    public function __construct(private readonly Findings $findings, private readonly string $connection)
    {
    }

    /** @return iterable<string, string> The seconds by class. */
    public function find(): iterable
    {
        foreach (is_dir(app_path()) ? File::allFiles(app_path()) : [] as $file) {
            $class = $file->getExtension() === 'php' ? self::classWithTimeout($file->getContents()) : null;
            try {
                $timeout = $class === null ? null : $this->timeoutOf(new ReflectionClass($class));
            } catch (Throwable $error) {
                $this->findings->add(Verdict::Unchecked, 'timeout', "cannot load $class: {$error->getMessage()}");
                continue;
            }
            if ($timeout !== null) {
                yield $class => $timeout;
            }
        }
    }

    /** Loading a file runs its code, so only those that can be jobs with a timeout are loaded. */
    private static function classWithTimeout(string $code): ?string
    {
        $declaration = '/\bnamespace\s+([\w\\\\]+);.*?(?:^|\])\s*(?:(?:final|abstract|readonly)\s+)*class\s+(\w+)/ms';
        $isCandidate = preg_match('/\$timeout\b|\bTimeout\(|\bShouldQueue/', $code) === 1;
        return $isCandidate && preg_match($declaration, $code, $names) ? "$names[1]\\$names[2]" : null;
    }

    /** @param ReflectionClass<object> $class */
    private function timeoutOf(ReflectionClass $class): ?string
    {
        $defaults = $class->getDefaultProperties();
        $usesConnection = ($defaults['connection'] ?? $this->connection) === $this->connection;
        // `Mail::queue` also accepts a mailable without the interface.
        $isQueued = $class->implementsInterface(ShouldQueue::class) || $class->implementsInterface(Mailable::class);
        if (!$isQueued || !$usesConnection) {
            return null;
        }
        $timeout = self::timeoutAttribute($class) ?? $defaults['timeout'] ?? null;
        return $timeout === null ? null : (string) $timeout;
    }

    /**
     * Laravel 13 also takes the attribute from a trait or a parent, unless a subclass declares the property.
     *
     * @param ReflectionClass<object> $class
     */
    private static function timeoutAttribute(ReflectionClass $class): ?int
    {
        foreach ([$class, ...$class->getTraits()] as $source) {
            $attribute = $source->getAttributes(Timeout::class)[0] ?? null;
            if ($attribute !== null) {
                return $attribute->newInstance()->timeout;
            }
        }
        $declaresProperty = $class->hasProperty('timeout') && $class->getProperty('timeout')->class === $class->name;
        $parent = $class->getParentClass();
        return $declaresProperty || $parent === false ? null : self::timeoutAttribute($parent);
    }
}
