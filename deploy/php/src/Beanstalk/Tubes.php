<?php

declare(strict_types=1);

namespace Trellis\Beanstalk;

/** The tubes that a connection uses and watches. A new instance has those of a new connection. */
final class Tubes
{
    private const NEED_USED = ['put', 'peek-ready', 'peek-delayed', 'peek-buried', 'kick', 'list-tube-used'];
    private const NEED_WATCHED = ['reserve', 'reserve-with-timeout', 'ignore', 'list-tubes-watched'];

    private string $used = 'default';
    /** @var array<string> */
    private array $watched = ['default'];

    /** Notes the effect of a command. Returns whether it has selected a tube, and the server has accepted that. */
    public function record(string $verb, string $tube, Reply $reply): bool
    {
        $outcome = $verb . ' ' . explode(' ', $reply->line)[0];
        if ($outcome === 'use USING') {
            $this->used = $tube;
        } elseif ($outcome === 'watch WATCHING') {
            $this->watched = array_unique([...$this->watched, $tube]);
        } elseif ($outcome === 'ignore WATCHING') {
            $this->watched = array_diff($this->watched, [$tube]);
        } else {
            return false;
        }
        return true;
    }

    /**
     * Returns the commands after which `$verb` acts on the tubes of `$wanted`. They leave alone what it does not need,
     * so that a tube which the server now refuses does not block other commands.
     *
     * @return list<array{string, string}> Each verb with its tube.
     */
    public function stepsTo(self $wanted, string $verb): array
    {
        if (in_array($verb, self::NEED_USED, true)) {
            return $this->used === $wanted->used ? [] : [['use', $wanted->used]];
        }
        if (!in_array($verb, self::NEED_WATCHED, true)) {
            return [];
        }
        return [
            ...array_map(fn (string $tube) => ['watch', $tube], array_diff($wanted->watched, $this->watched)),
            ...array_map(fn (string $tube) => ['ignore', $tube], array_diff($this->watched, $wanted->watched)),
        ];
    }
}
