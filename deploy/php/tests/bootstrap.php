<?php

declare(strict_types=1);

// The tests use Debian's PHPUnit, so there is no autoloader from Composer.
spl_autoload_register(function (string $class): void {
    $path = strtr($class, ['Trellis\\Tests\\' => 'tests/', 'Trellis\\' => 'src/', '\\' => '/']);
    if (str_starts_with($class, 'Trellis\\')) {
        require __DIR__ . "/../$path.php";
    }
});
