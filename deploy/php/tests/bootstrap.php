<?php

declare(strict_types=1);

// The tests use the system's PHPUnit, 8.5 or later, so there is no autoloader from Composer.
spl_autoload_register(function (string $class): void {
    $path = strtr($class, ['Trellis\\Tests\\' => 'tests/', 'Trellis\\' => 'src/', '\\' => '/']);
    // Symfony looks for optional classes in a bundle's namespace.
    if (str_starts_with($class, 'Trellis\\') && is_file(__DIR__ . "/../$path.php")) {
        require __DIR__ . "/../$path.php";
    }
});
