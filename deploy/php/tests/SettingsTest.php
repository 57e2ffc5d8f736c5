<?php

declare(strict_types=1);

namespace Trellis\Tests;

use PHPUnit\Framework\TestCase;
use Trellis\Settings;

final class SettingsTest extends TestCase
{
    public function testUrlsAreReadAsPeopleWriteThem(): void
    {
        $settings = new Settings("\"http://a:1/, b:2,,c\r\n[::1] https://d/trellis/,\"", "trl_1\n");
        $expected = ['http://a:1', 'http://b:2', 'http://c:11303', 'http://[::1]:11303', 'https://d/trellis'];
        self::assertSame($expected, $settings->urls);
        self::assertNull($settings->problem());
        self::assertSame(['https://a:11303'], (new Settings('a', caFile: __FILE__))->urls);
    }

    public function testAnInvalidValueNamesItsVariableButNoSecret(): void
    {
        $cases = [
            ['TRELLIS_URLS', new Settings(null)],
            ['TRELLIS_URLS', new Settings('beanstalkd://a')],
            ['TRELLIS_URLS', new Settings('http://a;http://b')],
            ['TRELLIS_URLS', new Settings('http://ann:secret@a')],
            ['TRELLIS_TOKEN', new Settings('a', "secret\nline")],
            ['TRELLIS_CA_FILE', new Settings('a', caFile: __DIR__ . '/missing')],
        ];
        foreach ($cases as [$variable, $settings]) {
            self::assertStringContainsString($variable, $settings->problem());
            self::assertStringNotContainsString('secret', $settings->problem());
        }
    }
}
