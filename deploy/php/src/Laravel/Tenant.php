<?php

declare(strict_types=1);

namespace Trellis\Laravel;

use BackedEnum;
use Closure;
use Illuminate\Broadcasting\BroadcastEvent;
use Illuminate\Database\Eloquent\Model;
use Illuminate\Events\CallQueuedListener;
use Illuminate\Mail\SendQueuedMailable;
use Illuminate\Notifications\SendQueuedNotifications;
use Illuminate\Queue\Queue;
use Trellis\Log;

/** Writes the tenant into the field `tenant_id` of each job's body, where a queue can find its key. */
final class Tenant
{
    /**
     * The application must ask for this, because tenancy packages act on the same field.
     *
     * @param ?Closure(): mixed $current Returns the tenant's ID or model for a job that has no public `$tenantId`.
     */
    public static function addToJobs(?Closure $current = null): void
    {
        $log = new Log(fn (string $message) => logger()->error($message));
        Queue::createPayloadUsing(function (mixed ...$arguments) use ($current, $log): array {
            [, , $payload] = $arguments;
            $fields = [];
            $log->guard("could not find a job's tenant", function () use ($payload, $current, &$fields): void {
                $fields = isset($payload['tenant_id']) ? [] : self::fields($payload['data'], $current);
            });
            return $fields;
        });
    }

    /** @return array{tenant_id?: int|string} */
    private static function fields(mixed $data, ?Closure $current): array
    {
        $tenant = null;
        foreach (self::sources(is_array($data) ? $data['command'] ?? null : null) as $source) {
            $tenant ??= $source->tenantId ?? null;
        }
        $tenant ??= $current?->__invoke();
        return $tenant === null ? [] : ['tenant_id' => self::key($tenant)];
    }

    /** @return array<mixed> The application's own objects, which Laravel may have wrapped in a job. */
    private static function sources(mixed $job): array
    {
        return match (true) {
            $job instanceof CallQueuedListener => (array) $job->data,
            $job instanceof SendQueuedMailable => [$job->mailable],
            $job instanceof SendQueuedNotifications => [$job->notification, $job->notifiables->first()],
            $job instanceof BroadcastEvent => [$job->event],
            default => [$job],
        };
    }

    private static function key(mixed $tenant): int|string
    {
        $value = match (true) {
            $tenant instanceof BackedEnum => $tenant->value,
            // As a string, a model is the JSON of all its attributes.
            $tenant instanceof Model => $tenant->getKey(),
            default => $tenant,
        };
        if (is_int($value)) {
            return $value;
        }
        // Laravel cannot encode a body that contains a binary UUID.
        $text = (string) $value;
        return mb_check_encoding($text, 'UTF-8') ? $text : bin2hex($text);
    }
}
