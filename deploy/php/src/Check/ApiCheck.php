<?php

declare(strict_types=1);

namespace Trellis\Check;

use Trellis\Api\Http;
use Trellis\Api\Path;
use Trellis\Api\Response;
use Trellis\Settings;

/** Checks the URLs and the token with requests that change nothing. */
final class ApiCheck
{
    private const REQUEST_SECONDS = 5.0;

    public function __construct(
        private readonly Findings $findings,
        private readonly Settings $settings,
        private readonly Http $http,
    ) {
    }

    /** @param non-empty-list<string> $queues */
    public function run(array $queues): void
    {
        $problem = $this->settings->problem();
        if ($problem !== null) {
            $this->findings->add(Verdict::Problem, 'API', $problem);
            $this->findings->add(Verdict::Unchecked, 'token', 'fix the setting first');
            return;
        }
        // Each node has its own version, access file and firewall.
        foreach ($this->settings->urls as $url) {
            $this->checkNode($url, $queues);
        }
        foreach (array_filter($queues, $this->settings->excludes(...)) as $queue) {
            $text = "TRELLIS_CONVERT_EXCLUDE matches $queue. While it is a plain tube, its failures are not recorded";
            $this->findings->add(Verdict::Unchecked, 'conversion', $text);
        }
    }

    /** @param list<string> $queues */
    private function checkNode(string $url, array $queues): void
    {
        $allowed = [];
        foreach ($queues as $queue) {
            $refusal = $this->findRefusal($url, $queue);
            if ($refusal === null) {
                $allowed[] = $queue;
            } elseif ($refusal->code() === null) {
                $fix = "Start the node, check its api_listen and firewall, or correct TRELLIS_URLS or TRELLIS_CA_FILE";
                $this->findings->add(Verdict::Problem, 'API', "no answer from Trellis at $refusal->description. $fix");
                $this->findings->add(Verdict::Unchecked, 'token', "$url must answer first");
                return;
            } else {
                [$subject, $fix] = self::advice($refusal);
                $this->findings->add(Verdict::Problem, $subject, "$queue at $refusal->description. $fix");
            }
        }
        if ($allowed !== []) {
            $this->findings->add(Verdict::Ok, 'token', "$url grants the permissions for " . implode(', ', $allowed));
        }
    }

    private function findRefusal(string $url, string $queue): ?Response
    {
        // Settling no messages needs the same permission as a report. A node checks it before it looks for the queue.
        $response = $this->http->post($url, Path::queue($queue) . '/settle', '{}', self::REQUEST_SECONDS);
        if (!$response->isSuccess() && $response->code() !== 'queue_not_found') {
            return $response;
        }
        if ($this->settings->excludes($queue)) {
            return null;
        }
        $response = $this->http->post($url, Path::queue($queue) . '/convert?dry_run=true', '', self::REQUEST_SECONDS);
        return $response->isSuccess() ? null : $response;
    }

    /** @return array{string, string} The subject and the fix. */
    private static function advice(Response $refusal): array
    {
        return match ($refusal->code()) {
            'no_token', 'not_allowed'
                => ['token', 'Set TRELLIS_TOKEN to the output of `trellis token create NAME --rights consume,convert`'],
            'route_not_found', 'upgrade_unfinished'
                => ['conversion', 'Upgrade the nodes and run `trellis upgrade finish`, or correct the path in the URL'],
            'conversion_limit' => ['conversion', 'To keep it a plain tube, add it to TRELLIS_CONVERT_EXCLUDE'],
            'malformed' => ['queue', 'Rename the queue'],
            default => ['API', 'Run `trellis status` on that node, and try again'],
        };
    }
}
