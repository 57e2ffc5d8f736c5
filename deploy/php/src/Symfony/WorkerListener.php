<?php

declare(strict_types=1);

namespace Trellis\Symfony;

use Psr\Log\LoggerInterface;
use Symfony\Component\ErrorHandler\ErrorHandler;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdReceivedStamp;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Event\WorkerMessageFailedEvent;
use Symfony\Component\Messenger\Event\WorkerMessageHandledEvent;
use Symfony\Component\Messenger\Event\WorkerMessageReceivedEvent;
use Symfony\Component\Messenger\Event\WorkerRunningEvent;
use Symfony\Component\Messenger\Event\WorkerStoppedEvent;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\SerializerStamp;
use Trellis\Api\Path;
use Trellis\Client;
use Trellis\FatalError;
use Trellis\Log;
use Trellis\Report;
use Trellis\Servers;
use Trellis\Settings;
use Trellis\Shutdown;
use WeakMap;

/** Converts a worker's tubes, reports its failures, and postpones a message that ends it. */
final class WorkerListener implements EventSubscriberInterface
{
    /** Holds the path of a failed job. */
    private const FAILED_JOB = 'trellis_failed_job';

    private readonly Log $log;
    private readonly Client $client;
    private readonly Servers $servers;
    private readonly Shutdown $shutdown;
    /** @var array<string, WorkerMessageReceivedEvent> The unfinished messages. A batch handler holds several. */
    private array $unfinished = [];
    /** @var WeakMap<BeanstalkdReceivedStamp, ?int> Read at once, because another worker may get the job later. */
    private readonly WeakMap $attempts;

    public function __construct(
        Settings $settings,
        LoggerInterface $logger,
        private readonly TransportFactory $transports,
        private readonly string $root,
    ) {
        $this->shutdown = new Shutdown(ErrorHandler::class, $this->afterFatalError(...));
        $this->log = new Log($logger->error(...));
        $this->client = new Client($settings, $this->log);
        $this->servers = new Servers($this->log);
        $this->attempts = new WeakMap();
    }

    /** @return array<class-string, string|array{string, int}> */
    public static function getSubscribedEvents(): array
    {
        return [
            WorkerRunningEvent::class => 'betweenMessages',
            WorkerMessageReceivedEvent::class => 'beforeMessage',
            // Messenger decides on a retry at priority 100, and uses the failure transport at -100.
            WorkerMessageFailedEvent::class => ['afterFailure', -10],
            WorkerMessageHandledEvent::class => 'afterSuccess',
            WorkerStoppedEvent::class => 'flush',
        ];
    }

    public function flush(): void
    {
        $this->log->guard('lost a report', $this->client->flush(...));
    }

    public function betweenMessages(): void
    {
        // Another listener can tell the worker to skip a message, which then gets no further event.
        $this->unfinished = array_filter($this->unfinished, fn ($event) => $event->shouldHandle());
        $this->flush();
        $this->log->guard('could not convert a tube', $this->client->converter->retryFailed(...));
    }

    public function beforeMessage(WorkerMessageReceivedEvent $event): void
    {
        $job = $event->getEnvelope()->last(BeanstalkdReceivedStamp::class);
        if ($job !== null) {
            $this->unfinished[Path::job($job->getTube(), $job->getId())] = $event;
            $this->shutdown->watch();
            $transport = $this->transports->find($event->getReceiverName());
            $read = fn () => $this->attempts[$job] = $transport?->attempt($job->getId());
            $this->log->guard('could not read an attempt', $read);
            $convert = fn () => $this->client->converter->convertIfDue($job->getTube());
            $this->log->guard('could not convert a tube', $convert);
        }
    }

    public function afterFailure(WorkerMessageFailedEvent $event): void
    {
        $this->finish($event->getEnvelope());
        $job = $event->getEnvelope()->last(BeanstalkdReceivedStamp::class);
        if ($job !== null && $this->isFromTrellis($event->getReceiverName())) {
            $this->log->guard('lost a report', fn () => $this->report($event, $job));
        }
    }

    public function afterSuccess(WorkerMessageHandledEvent $event): void
    {
        $this->finish($event->getEnvelope());
        $this->log->guard('lost a report', function () use ($event): void {
            // The path comes from a message, so it must not choose where the token is sent.
            $path = self::context($event->getEnvelope())[self::FAILED_JOB] ?? '';
            if (preg_match('~^/v1/queues/([^/]+)/messages/(\d+)$~', $path, $parts)) {
                $this->client->supersede(rawurldecode($parts[1]), $parts[2]);
            }
        });
    }

    private function isFromTrellis(string $receiver): bool
    {
        $transport = $this->transports->find($receiver);
        return $transport === null || $this->servers->acceptsReports($transport->address);
    }

    private function finish(Envelope $envelope): void
    {
        $job = $envelope->last(BeanstalkdReceivedStamp::class);
        if ($job !== null) {
            unset($this->unfinished[Path::job($job->getTube(), $job->getId())]);
        }
    }

    /** The end of the connection would return the messages at once, and they would end the next worker too. */
    private function afterFatalError(FatalError $error): void
    {
        $report = new Report('FatalError', $error, root: $this->root);
        foreach ($this->unfinished as $event) {
            $job = $event->getEnvelope()->last(BeanstalkdReceivedStamp::class);
            $transport = $this->transports->find($event->getReceiverName());
            $attempt = $this->attempts[$job] ?? null;
            $send = fn () => $this->client->report($job->getTube(), $job->getId(), $attempt, $report);
            if ($this->isFromTrellis($event->getReceiverName())) {
                $this->log->guard('lost a report', $send);
            }
            $postpone = fn () => $transport?->postpone($job->getId(), $event->getEnvelope());
            $this->log->guard('could not postpone a message', $postpone);
        }
        $this->flush();
    }

    private function report(WorkerMessageFailedEvent $event, BeanstalkdReceivedStamp $job): void
    {
        $path = Path::job($job->getTube(), $job->getId());
        $context = self::context($event->getEnvelope()) + [self::FAILED_JOB => $path];
        // A message that fails again in the failure transport must not become a second failed job.
        $givesUp = !$event->willRetry() && $context[self::FAILED_JOB] === $path;
        if ($givesUp) {
            // This stamp carries any data. Unlike a class of this package, every worker can decode it.
            $event->addStamps(new SerializerStamp($context));
        }
        $error = $event->getThrowable();
        if ($error instanceof HandlerFailedException) {
            $error = $error->getPrevious() ?? $error;
        }
        // Messenger has sent the copy for a retry, but has not deleted the original. After a long wait, both would run.
        $report = new Report(get_debug_type($error), $error, !$givesUp, $this->root);
        $this->client->reportOrDefer($job->getTube(), $job->getId(), $this->attempts[$job] ?? null, $report);
    }

    /** @return array<string, mixed> */
    private static function context(Envelope $envelope): array
    {
        return $envelope->last(SerializerStamp::class)?->getContext() ?? [];
    }
}
