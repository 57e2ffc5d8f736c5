<?php

namespace App\EventListener;

use Psr\Log\LoggerInterface;
use Symfony\Component\DependencyInjection\Attribute\Autowire;
use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdReceivedStamp;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Event\{WorkerMessageFailedEvent, WorkerMessageHandledEvent};
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\SerializerStamp;

final class ReportFailure
{
    public function __construct(
        private LoggerInterface $logger,
        #[Autowire(env: 'default::TRELLIS_URLS')] private ?string $urls,
        #[Autowire(env: 'default::TRELLIS_TOKEN')] private ?string $token,
    ) {
    }

    /** Runs after Messenger decides on a retry (priority 100), and before it uses the failure transport (-100). */
    #[AsEventListener]
    public function onFailed(WorkerMessageFailedEvent $event): void
    {
        if (!$job = $event->getEnvelope()->last(BeanstalkdReceivedStamp::class)) {
            return;
        }
        $path = '/v1/queues/' . rawurlencode($job->getTube()) . "/messages/{$job->getId()}";
        // A message that fails again in the failure transport must not become a second failed job.
        $givesUp = !$event->willRetry() && !$this->failedJob($event->getEnvelope());
        if ($givesUp) {
            // This stamp carries any data. Unlike a class of your own, it can be decoded without this listener.
            $context = $event->getEnvelope()->last(SerializerStamp::class)?->getContext() ?? [];
            $event->addStamps(new SerializerStamp($context + ['trellis_failed_job' => $path]));
        }
        $error = $event->getThrowable();
        $error = $error instanceof HandlerFailedException ? $error->getPrevious() : $error;
        $this->post("$path/report", [
            'error' => substr($error::class . ': ' . $error->getMessage(), 0, 8192),
            'trace' => substr("{$error->getFile()}:{$error->getLine()}\n{$error->getTraceAsString()}", 0, 8192),
            'will_retry' => !$givesUp,
        ]);
    }

    #[AsEventListener]
    public function onHandled(WorkerMessageHandledEvent $event): void
    {
        if ($path = $this->failedJob($event->getEnvelope())) {
            $this->post("$path/supersede");
        }
    }

    /** Returns the path of the failed job that a message of the failure transport came from. */
    private function failedJob(Envelope $envelope): ?string
    {
        return $envelope->last(SerializerStamp::class)?->getContext()['trellis_failed_job'] ?? null;
    }

    /** Never throws, because the worker would exit and its message would run again. */
    private function post(string $path, ?array $body = null): void
    {
        try {
            $problems = [];
            foreach (explode(',', $this->urls ?? '') as $url) {
                $request = curl_init(trim($url, ' /') . $path);
                curl_setopt_array($request, [
                    CURLOPT_POSTFIELDS => $body ? json_encode($body, JSON_INVALID_UTF8_SUBSTITUTE) : '',
                    CURLOPT_HTTPHEADER => ['Content-Type: application/json', ...($this->token ? ["Authorization: Bearer $this->token"] : [])],
                    CURLOPT_CONNECTTIMEOUT => 1,
                    CURLOPT_TIMEOUT => 2,
                    CURLOPT_RETURNTRANSFER => true,
                ]);
                $response = curl_exec($request);
                $status = curl_getinfo($request, CURLINFO_RESPONSE_CODE);
                if ($status >= 200 && $status < 300) {
                    return;
                }
                $problems[] = "$url: " . (curl_error($request) ?: "HTTP $status $response");
            }
            $this->logger->error("Trellis: lost a report to $path: " . implode('; ', $problems));
        } catch (\Throwable $error) {
            error_log("Trellis: lost a report to $path: {$error->getMessage()}");
        }
    }
}
