<?php

declare(strict_types=1);

namespace Trellis\Check;

use RuntimeException;

/** Checks the queue driver's connection, the proxy and the size limit. */
final class ConnectionCheck
{
    public const DEFAULT_PORT = 11300;
    private const DEFAULT_SIZE_LIMIT = 65535;

    /**
     * @param string $setting Where the application sets the address.
     * @param Verdict $withoutProxy How serious a direct connection is for this framework.
     */
    public function __construct(
        private readonly Findings $findings,
        private readonly string $setting,
        private readonly Verdict $withoutProxy,
    ) {
    }

    public function run(string $address): void
    {
        try {
            $this->judge($address, Server::probe($address));
        } catch (RuntimeException $error) {
            $this->fail("$address: {$error->getMessage()}. Start `trellis proxy` and read its log, or correct");
        }
    }

    public function judge(string $address, Server $server): void
    {
        $stats = $server->stats;
        if (!isset($stats['trellis-node'], $stats['max-job-size'])) {
            $this->fail("$address is not Trellis. Put the address of `trellis proxy` in");
            return;
        }
        if (in_array('true', [$stats['draining'] ?? '', $stats['trellis-puts-refused'] ?? ''], true)) {
            $text = "$address refuses new jobs. Run `trellis status` on {$stats['trellis-node']} for the reason";
            $this->findings->add(Verdict::Problem, 'connection', $text);
        } else {
            $this->findings->add(Verdict::Ok, 'connection', "Trellis answers at $address");
        }
        $this->judgeProxy($server);
        $this->judgeSizeLimit((int) $stats['max-job-size']);
    }

    private function fail(string $advice): void
    {
        $this->findings->add(Verdict::Problem, 'connection', "$advice $this->setting");
        foreach (['proxy', 'size limit'] as $subject) {
            $this->findings->add(Verdict::Unchecked, $subject, 'fix the connection first');
        }
    }

    /** Only a node knows `trellis-hello`. A proxy of any version rejects it as an unknown command. */
    private function judgeProxy(Server $server): void
    {
        if (in_array($server->greeting, ['WELCOME', 'UNAVAILABLE'], true)) {
            $text = "there is no proxy, so a node's crash can repeat a job. "
                . "Run `trellis proxy`, and put its address in $this->setting";
            $this->findings->add($this->withoutProxy, 'proxy', $text);
        } else {
            $this->findings->add(Verdict::Ok, 'proxy', 'the connection goes through `trellis proxy`');
        }
    }

    private function judgeSizeLimit(int $bytes): void
    {
        $text = 'a job may have up to ' . number_format($bytes) . ' bytes';
        if ($bytes > self::DEFAULT_SIZE_LIMIT) {
            $this->findings->add(Verdict::Ok, 'size limit', $text);
            return;
        }
        $fix = 'Set body_bytes_max = "1MiB" on every node, and restart the nodes one at a time';
        $this->findings->add(Verdict::Warning, 'size limit', "$text, and dispatching a larger one fails. $fix");
    }
}
