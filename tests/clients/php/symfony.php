<?php

// A Symfony Messenger worker or producer with the default options of the beanstalkd transport.

use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\BeanstalkdTransport;
use Symfony\Component\Messenger\Bridge\Beanstalkd\Transport\Connection;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Worker;

// Debian's package php-symfony-beanstalkd-messenger.
require 'Symfony/Component/Messenger/Bridge/Beanstalkd/autoload.php';
require __DIR__ . '/produce.php';

final class SlowMessage
{
    public function __construct(public string $key)
    {
    }
}

function transport(): BeanstalkdTransport
{
    return new BeanstalkdTransport(Connection::fromDsn('beanstalkd://' . getenv('ADDR'), ['tube_name' => getenv('TUBE')]));
}

function handle(SlowMessage $message): void
{
    echo "run $message->key\n";
    sleep((int) getenv('JOB_SECONDS'));
}

if ($argv[1] === 'produce') {
    produce(function (): callable {
        $transport = transport();
        return fn (string $key) => $transport->send(new Envelope(new SlowMessage($key)));
    });
} else {
    $handlers = new HandlersLocator([SlowMessage::class => ['handle']]);
    (new Worker(['beanstalkd' => transport()], new MessageBus([new HandleMessageMiddleware($handlers)])))->run();
}
