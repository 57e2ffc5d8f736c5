<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use Trellis\Beanstalk\Session;
use Trellis\Check\ConnectionCheck;
use Trellis\Settings;

/** Finds the queue connections that lead to Trellis. */
final class Connections
{
    /** Returns the connection from which a worker of `$name` takes its jobs. For `failover`, that is its first. */
    public static function source(string $name): string
    {
        $connection = config("queue.connections.$name");
        $isFailover = ($connection['driver'] ?? null) === 'failover';
        return $isFailover ? (string) ($connection['connections'][0] ?? $name) : $name;
    }

    public static function retryAfter(string $name): int
    {
        return (int) (config("queue.connections.$name.retry_after") ?? Connector::DEFAULT_RETRY_AFTER);
    }

    public static function address(string $name): string
    {
        $connection = config("queue.connections.$name");
        return Session::address($connection['host'], (int) ($connection['port'] ?? ConnectionCheck::DEFAULT_PORT));
    }

    /** Returns null for any other connection. A connection's entry `trellis` overrides the variables. */
    public static function settings(string $name): ?Settings
    {
        $connection = config("queue.connections.$name");
        $overrides = $connection['trellis'] ?? [];
        if (($connection['driver'] ?? null) !== 'beanstalkd' || $overrides === false) {
            return null;
        }
        $defaults = (array) config('trellis');
        if (isset($overrides['urls'])) {
            // Another cluster must not receive this cluster's token.
            unset($defaults['token']);
        }
        $values = (array) $overrides + $defaults;
        $text = fn (string $key): string => implode(',', (array) ($values[$key] ?? []));
        return new Settings($text('urls'), $text('token'), $text('ca_file'), $text('convert_exclude'));
    }
}
