#!/bin/sh
# Runs one client's program against ADDR (host:port); its puts go to PUT_ADDR if that is given.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
here=$PWD/tests/clients
cache=$BUILD_CACHE/clients
: "${ADDR:?set ADDR to host:port of a server}"
export ADDR PUT_ADDR="${PUT_ADDR:-$ADDR}"
[ "${CURRENT_PHP:-}" != true ] || PATH=$BUILD_CACHE/frameworks/bin:$PATH
# A name of its own for each run: servers keep their tubes.
export TUBE="${TUBE:-clients-${1:-none}-$$}"

case ${1:-} in
    greenstalk | aiostalk | pystalk | exporter) exec "$cache/python/bin/python" "$here/python/with_$1.py" ;;
    jackd) NODE_PATH=$cache/javascript/node_modules exec node "$here/javascript/jackd.js" ;;
    node-beanstalk) NODE_PATH=$cache/javascript/node_modules exec node "$here/javascript/node_beanstalk.js" ;;
    go-beanstalk) exec "$cache/go/go-beanstalk" ;;
    java-beanstalk-client) exec java -cp "$cache/java/clients.jar:$cache/java/lib/*" Story ;;
    pheanstalk) exec php "$here/php/pheanstalk.php" ;;
    beaneater) exec ruby "$here/ruby/beaneater.rb" ;;
    backburner) exec ruby "$here/ruby/backburner.rb" ;;
    refused-greenstalk | refused-aiostalk | refused-pystalk | refused-exporter)
        exec "$cache/python/bin/python" "$here/python/refusals/main.py" "${1#refused-}"
        ;;
    refused-jackd | refused-node-beanstalk) NODE_PATH=$cache/javascript/node_modules exec node "$here/javascript/refusals.js" "${1#refused-}" ;;
    refused-go-beanstalk) exec "$cache/go/refusals" ;;
    refused-java-beanstalk-client) exec java -cp "$cache/java/clients.jar:$cache/java/lib/*" Refusals ;;
    refused-pheanstalk) exec php "$here/php/refusals.php" ;;
    refused-beaneater) exec ruby "$here/ruby/refusals.rb" ;;
    crashing-greenstalk) exec "$cache/python/bin/python" "$here/python/crashing.py" ;;
    hanging-go-beanstalk) exec "$cache/go/hanging" ;;
    failing-laravel)
        : "${WORK:?set WORK to a folder for Laravel to write to}"
        php "$here/php/laravel/artisan" mail:send
        exec php "$here/php/laravel/artisan" queue:work --tries=0
        ;;
    laravel-worker) exec php "$here/php/laravel/artisan" queue:work --tries=1 --quiet ;;
    laravel-producer) exec php "$here/php/laravel/artisan" jobs:produce ;;
    symfony-worker) exec php "$here/php/symfony.php" work ;;
    symfony-producer) exec php "$here/php/symfony.php" produce ;;
    greenstalk-worker) exec "$cache/python/bin/python" "$here/python/application/main.py" work ;;
    greenstalk-producer) exec "$cache/python/bin/python" "$here/python/application/main.py" produce ;;
    beaneater-worker) exec ruby "$here/ruby/worker.rb" ;;
    go-beanstalk-worker) exec "$cache/go/worker" ;;
    *) echo "usage: ADDR=host:port run.sh PROGRAM; tests/clients/README.md lists the programs" >&2; exit 64 ;;
esac
