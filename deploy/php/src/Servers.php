<?php

declare(strict_types=1);

namespace Trellis;

use RuntimeException;
use Trellis\Check\Server;

/**
 * Recognizes the connections that lead to another beanstalkd server. A report about such a job would mark the job with
 * the same ID in Trellis as failed.
 */
final class Servers
{
    /** beanstalkd answers `stats` at once. Trellis can take longer, because it asks all its nodes. */
    private const TIMEOUT_SECONDS = 1;

    /** @var array<string, bool> By address. */
    private array $isTrellis = [];

    public function __construct(private readonly Log $log)
    {
    }

    /** Asks a server until it has answered. A silent one counts as Trellis, so that an outage loses no report. */
    public function acceptsReports(string $address): bool
    {
        try {
            $this->isTrellis[$address] ??= isset(Server::stats($address, self::TIMEOUT_SECONDS)['trellis-node']);
        } catch (RuntimeException) {
            return true;
        }
        if (!$this->isTrellis[$address]) {
            $this->log->once($address, 'not Trellis', "$address is not Trellis, so its failures are not reported");
        }
        return $this->isTrellis[$address];
    }
}
