<?php

declare(strict_types=1);

// Laravel reads the variables only here, because `env` does not see `.env` after `config:cache`.
return [
    'urls' => env('TRELLIS_URLS'),
    'token' => env('TRELLIS_TOKEN'),
    'ca_file' => env('TRELLIS_CA_FILE'),
    'convert_exclude' => env('TRELLIS_CONVERT_EXCLUDE'),
];
