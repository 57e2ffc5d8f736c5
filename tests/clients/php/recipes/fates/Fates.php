<?php

// Dispatches the messages of the table of fates, and records what Symfony says about them.

namespace {
    abstract class Fate
    {
    }

    require 'fates/jobs.php';
}

namespace App\Testing {
    use Symfony\Component\Console\Attribute\{Argument, AsCommand};
    use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
    use Symfony\Component\Messenger\Attribute\AsMessageHandler;
    use Symfony\Component\Messenger\Event\{WorkerMessageHandledEvent, WorkerMessageReceivedEvent};
    use Symfony\Component\Messenger\Exception\RecoverableMessageHandlingException;
    use Symfony\Component\Messenger\MessageBusInterface;
    use Symfony\Component\Messenger\Stamp\{DelayStamp, TransportNamesStamp};

    #[AsCommand('fates:send')]
    final class Fates
    {
        public function __construct(private MessageBusInterface $bus)
        {
        }

        public function __invoke(#[Argument] string $name, #[Argument] string $transport = 'emails'): int
        {
            $this->bus->dispatch(new $name(), [new TransportNamesStamp($transport)]);
            return 0;
        }

        #[AsMessageHandler]
        public function handle(\Fate $message): void
        {
            attempt(
                $message,
                fn () => throw new RecoverableMessageHandlingException('not yet'),
                fn (int $seconds) => $this->bus->dispatch(new \Success(), [new TransportNamesStamp('emails'), new DelayStamp($seconds * 1000)]),
            );
        }

        #[AsEventListener(WorkerMessageReceivedEvent::class)]
        #[AsEventListener(WorkerMessageHandledEvent::class)]
        public function record(WorkerMessageReceivedEvent|WorkerMessageHandledEvent $event): void
        {
            $what = $event instanceof WorkerMessageHandledEvent ? 'succeeded' : 'started';
            journal($event->getEnvelope()->getMessage()::class, $event->getReceiverName() === 'emails' ? $what : "$what elsewhere");
        }
    }
}
