<?php

declare(strict_types=1);

namespace Trellis;

/** The values of the TRELLIS_* variables. Invalid ones do not throw, because workers must still start. */
final class Settings
{
    public const API_PORT = 11303;

    /** @var list<string> */
    public readonly array $urls;
    public readonly string $token;
    public readonly string $caFile;
    /** @var list<string> */
    private readonly array $excluded;

    public function __construct(
        ?string $urls,
        #[\SensitiveParameter] ?string $token = null,
        ?string $caFile = null,
        ?string $convertExclude = null,
    ) {
        $this->token = trim($token ?? '');
        $this->caFile = trim($caFile ?? '');
        $this->urls = array_map($this->baseUrl(...), self::split($urls));
        $this->excluded = self::split($convertExclude);
    }

    /** Returns why no request can be sent, with the fix, or null. */
    public function problem(): ?string
    {
        foreach ($this->urls as $index => $url) {
            // The message omits the entry, which may contain a password.
            if (!preg_match('~^https?://[\w.:\[\]-]+(/[\w./%\~-]*)?$~i', $url)) {
                $number = $index + 1;
                return "entry $number of TRELLIS_URLS is invalid; write http://HOST:11303, with commas between URLs";
            }
        }
        return match (true) {
            $this->urls === [] => "TRELLIS_URLS is not set; set it to the nodes' URLs, such as http://HOST:11303",
            preg_match('/[^!-~]/', $this->token) === 1
                => 'TRELLIS_TOKEN contains a space or another invalid character; set it to the token alone',
            $this->caFile !== '' && !is_readable($this->caFile)
                => "cannot read \"$this->caFile\"; set TRELLIS_CA_FILE to the absolute path of the CA's certificate",
            default => null,
        };
    }

    public function excludes(string $queue): bool
    {
        foreach ($this->excluded as $pattern) {
            if (fnmatch($pattern, $queue)) {
                return true;
            }
        }
        return false;
    }

    /** Also accepts HOST and HOST:PORT, as the `trellis` command does. */
    private function baseUrl(string $address): string
    {
        if (str_contains($address, '://')) {
            return rtrim($address, '/');
        }
        $host = rtrim($address, '/');
        $scheme = $this->caFile === '' ? 'http' : 'https';
        return preg_match('/:\d+$/', $host) ? "$scheme://$host" : "$scheme://$host:" . self::API_PORT;
    }

    /**
     * Also drops quotes, which `docker run --env-file` leaves in a value.
     *
     * @return list<string>
     */
    private static function split(?string $list): array
    {
        return preg_split('/[\s,"\']+/', $list ?? '', flags: PREG_SPLIT_NO_EMPTY) ?: [];
    }
}
