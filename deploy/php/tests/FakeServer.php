<?php

declare(strict_types=1);

namespace Trellis\Tests;

/** A child process that serves beanstalkd connections one after another, and disturbs the commands of a script. */
final class FakeServer
{
    /** Ends the connection. */
    public const CLOSE = 'close';
    /** Resets the connection. */
    public const RESET = 'reset';

    public readonly int $port;
    private readonly int $clientPid;
    private readonly int $pid;
    /** @var resource */
    private readonly mixed $log;
    private string $used;
    /** @var array<string> */
    private array $watched;

    /**
     * @param array<string, list<list<int|string>>> $script By verb, what replaces the replies to its first commands.
     *     A number is a signal for the client, and any string but the two constants is sent.
     */
    public function __construct(private array $script = [])
    {
        $listener = stream_socket_server('tcp://127.0.0.1:0');
        $this->port = parse_url('tcp://' . stream_socket_get_name($listener, false), PHP_URL_PORT);
        $this->log = tmpfile();
        $this->clientPid = getmypid();
        $this->pid = pcntl_fork();
        if ($this->pid === 0) {
            try {
                $this->listen($listener);
            } finally {
                // An ordinary exit would run the parent's destructors.
                posix_kill(getmypid(), SIGKILL);
            }
        }
    }

    public function stop(): void
    {
        posix_kill($this->pid, SIGKILL);
        pcntl_waitpid($this->pid, $status);
    }

    /** @return list<string> Each put and reserve with its tubes, each command for a job, and each disconnection. */
    public function events(): array
    {
        return file(stream_get_meta_data($this->log)['uri'], FILE_IGNORE_NEW_LINES);
    }

    public function awaitEvent(string $event): void
    {
        for ($round = 0; !in_array($event, $this->events(), true); $round++) {
            if ($round === 3000) {
                throw new \RuntimeException("no $event among: " . implode(', ', $this->events()));
            }
            usleep(10_000);
        }
    }

    /** @param resource $listener */
    private function listen(mixed $listener): void
    {
        while (posix_getppid() === $this->clientPid) {
            $client = @stream_socket_accept($listener, 1);
            if ($client !== false) {
                $ending = $this->serve($client);
                fclose($client);
                fwrite($this->log, $ending === null ? '' : "$ending\n");
            }
        }
    }

    /**
     * @param resource $client
     * @return ?string How the script has ended the connection, if it has.
     */
    private function serve(mixed $client): ?string
    {
        $this->used = 'default';
        $this->watched = ['default'];
        while (($line = @fgets($client)) !== false) {
            $words = explode(' ', trim($line));
            if ($words[0] === 'put') {
                stream_get_contents($client, (int) $words[4] + 2);
            }
            $reply = $this->answer($words[0], $words[1] ?? '') . "\r\n";
            $this->script[$words[0]] ??= [];
            foreach (array_shift($this->script[$words[0]]) ?? [$reply] as $step) {
                if ($step === self::RESET) {
                    $linger = ['l_onoff' => 1, 'l_linger' => 0];
                    socket_set_option(socket_import_stream($client), SOL_SOCKET, SO_LINGER, $linger);
                }
                if ($step === self::CLOSE || $step === self::RESET) {
                    return $step;
                }
                is_int($step) ? $this->signal($step) : @fwrite($client, $step);
            }
        }
        return null;
    }

    private function answer(string $verb, string $argument): string
    {
        $this->used = $verb === 'use' ? $argument : $this->used;
        $this->watched = match ($verb) {
            'watch' => array_unique([...$this->watched, $argument]),
            'ignore' => array_diff($this->watched, [$argument]),
            default => $this->watched,
        };
        fwrite($this->log, match ($verb) {
            'put' => "put $this->used\n",
            'reserve-with-timeout' => 'reserve ' . implode(' ', $this->watched) . "\n",
            'touch', 'delete', 'reserve-job' => "$verb $argument\n",
            default => '',
        });
        $list = "---\n- " . implode("\n- ", $this->watched) . "\n";
        return match ($verb) {
            'use' => "USING $argument",
            'watch', 'ignore' => 'WATCHING ' . count($this->watched),
            'list-tubes-watched' => 'OK ' . strlen($list) . "\r\n$list",
            'put' => 'INSERTED 1',
            'reserve-with-timeout' => 'TIMED_OUT',
            'reserve-job' => "RESERVED $argument 2\r\n{}",
            'touch' => 'TOUCHED',
            'delete' => 'DELETED',
            'stats' => 'UNKNOWN_COMMAND',
        };
    }

    /** Sends the signal once the client waits, and returns once the kernel has delivered it. */
    private function signal(int $signal): void
    {
        $this->awaitClient('/^State:\s+S/m');
        posix_kill($this->clientPid, $signal);
        $this->awaitClient('/^ShdPnd:\s+0+$/m');
    }

    private function awaitClient(string $status): void
    {
        for ($round = 0; $round < 5000; $round++) {
            if (preg_match($status, file_get_contents("/proc/$this->clientPid/status"))) {
                return;
            }
            usleep(1000);
        }
    }
}
