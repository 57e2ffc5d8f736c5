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
    private const STATUS_ADVICE = 'Run `trellis status` on that node, and try again';

    /** @var array<string, string> Why a queue's settings do not suit a framework, by its name. */
    private array $objections = [];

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
        $this->checkNodes($this->trimNames($queues));
        foreach ($this->objections as $objection) {
            $this->findings->add(Verdict::Problem, 'queue', $objection);
        }
        foreach (array_filter($queues, $this->settings->excludes(...)) as $queue) {
            $text = "TRELLIS_CONVERT_EXCLUDE matches $queue. While it is a plain tube, its failures are not recorded";
            $this->findings->add(Verdict::Unchecked, 'conversion', $text);
        }
    }

    /**
     * Workers do not trim names, so a space is a problem. The check continues with the intended name.
     *
     * @param list<string> $queues
     * @return list<string>
     */
    private function trimNames(array $queues): array
    {
        foreach ($queues as $queue) {
            if ($queue !== trim($queue)) {
                $text = "\"$queue\" starts or ends with a space. Remove the space, also for the workers";
                $this->findings->add(Verdict::Problem, 'queue', $text);
            }
        }
        return array_map(trim(...), $queues);
    }

    /** @param list<string> $queues */
    private function checkNodes(array $queues): void
    {
        $outages = [];
        $problems = [];
        $hasAnswer = false;
        // Each node has its own version, access file and firewall.
        foreach ($this->settings->urls as $url) {
            $result = $this->checkNode($url, $queues);
            if ($result instanceof Response) {
                $outages[$url] = $result;
                continue;
            }
            $hasAnswer = true;
            foreach ($result as $problem) {
                $key = serialize($problem);
                $problems[$key] ??= $problem;
                $problems[$key]['urls'][] = $url;
            }
        }
        foreach ($problems as $problem) {
            $where = implode(', ', $problem['queues']) . ' at ' . implode(', ', $problem['urls']);
            $this->findings->add(Verdict::Problem, $problem['subject'], "$where: {$problem['text']}");
        }
        foreach ($outages as $url => $response) {
            $this->reportOutage($url, $response, $hasAnswer);
        }
    }

    /**
     * @param list<string> $queues
     * @return Response|array<array{subject: string, text: string, queues: list<string>}> The node's distinct
     *     refusals, or the response that shows that no working node is at this URL.
     */
    private function checkNode(string $url, array $queues): Response|array
    {
        $allowed = [];
        $problems = [];
        foreach ($queues as $queue) {
            $refusal = $this->findRefusal($url, $queue);
            if ($refusal === null) {
                $allowed[] = $queue;
            } elseif ($refusal->code() === null || ($refusal->isUnavailable() && !$refusal->isFinal())) {
                return $refusal;
            } else {
                [$subject, $fix] = self::advice($refusal);
                $text = substr($refusal->description, strlen("$url: ")) . ". $fix";
                $problems[$text] ??= ['subject' => $subject, 'text' => $text];
                $problems[$text]['queues'][] = $queue;
            }
        }
        if ($allowed !== []) {
            $this->findings->add(Verdict::Ok, 'token', "$url grants the permissions for " . implode(', ', $allowed));
        }
        return $problems;
    }

    private function reportOutage(string $url, Response $response, bool $hasOtherNode): void
    {
        $text = "no answer from Trellis at $response->description. "
            . 'Start the node, check its api_listen and firewall, or correct TRELLIS_URLS or TRELLIS_CA_FILE';
        if ($response->code() !== null) {
            $text = "$response->description. " . self::STATUS_ADVICE;
        } elseif (parse_url($url, PHP_URL_PORT) !== Settings::API_PORT) {
            $text .= ". The API's default port is " . Settings::API_PORT;
        }
        // Workers skip a node that is down. Another server's URL is always a problem, because it receives the token.
        $isTolerated = $hasOtherNode && $response->isUnavailable();
        $this->findings->add($isTolerated ? Verdict::Warning : Verdict::Problem, 'API', $text);
        $this->findings->add(Verdict::Unchecked, 'token', "$url must answer first");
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
        if ($response->objection() !== null) {
            $this->objections[$queue] = $response->objection();
        }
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
            default => ['API', self::STATUS_ADVICE],
        };
    }
}
