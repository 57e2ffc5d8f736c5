<?php

/** Puts jobs until the process is killed. `$connect` returns a function that puts one job on its own connection. */
function produce(callable $connect): void
{
    $put = null;
    for ($number = 0;; $number++) {
        $key = getmypid() . "-$number";
        try {
            $put ??= $connect();
            echo "sending $key\n";
            $put($key);
            echo "put $key\n";
        } catch (Exception $error) {
            // Symfony wraps the exceptions of Pheanstalk.
            if (($error->getPrevious() ?? $error) instanceof Pheanstalk\Exception\ServerException) {
                echo "error {$error->getMessage()}\n";
            }
            echo "put-failed $key\n";
            $put = null;
        }
        if (getenv('CONNECT') === 'per-request') {
            $put = null;
            gc_collect_cycles();
        }
        usleep(1000 * (int) getenv('PUT_INTERVAL_MS'));
    }
}
