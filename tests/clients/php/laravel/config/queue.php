<?php

[$host, $port] = explode(':', getenv('ADDR'));

return [
    'default' => 'beanstalkd',
    'connections' => [
        'beanstalkd' => [
            'driver' => 'beanstalkd',
            'host' => $host,
            'port' => $port,
            'queue' => getenv('TUBE'),
            'retry_after' => 30,
            'block_for' => getenv('BLOCK_FOR') === false ? 5 : (int) getenv('BLOCK_FOR'),
        ],
    ],
    'failed' => ['driver' => 'null'],
];
