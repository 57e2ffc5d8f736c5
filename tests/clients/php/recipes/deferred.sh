#!/bin/sh
# Checks that a worker repeats a deferred report before it exits, and after Laravel has recorded the failure. It also
# checks that a connection with its own URLs does not get the default token. Run it in the recipe's application.
set -eu

cat >unavailable.php <<'PHP'
<?php
$rows = (new PDO('sqlite:database/database.sqlite'))->query('select count(*) from failed_jobs')->fetchColumn();
error_log(basename($_SERVER['REQUEST_URI']) . " with $rows rows and " . ($_SERVER['HTTP_AUTHORIZATION'] ?? 'no token'));
http_response_code(503);
PHP
php -S 127.0.0.1:8081 unavailable.php >unavailable.log 2>&1 &
trap 'kill $!; mv queue.php config' EXIT
wait_for() { timeout 60 sh -c "until grep -q '$1' unavailable.log; do sleep 0.1; done" || { cat unavailable.log; exit 1; }; }
cp config/queue.php .
sed -i "/'block_for'/a 'trellis' => ['urls' => '127.0.0.1:8081']," config/queue.php
wait_for started
export TRELLIS_TOKEN=secret

php artisan queue:flush
php artisan mail:send nobody
php artisan queue:work --once
wait_for 'report?attempt=1 with 1 rows and no token'

# After a timeout, the worker kills itself.
touch hold-slow
php artisan dispatch slow
php artisan queue:work --timeout=1 --max-jobs=1 || test $? = 137
wait_for 'report?attempt=1 with 2 rows and no token'
