#!/bin/sh
# Runs one client's program against ADDR (host:port); its puts go to PUT_ADDR if that is given.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
here=$PWD/tests/clients
cache=$BUILD_CACHE/clients
: "${ADDR:?set ADDR to host:port of a server}"
export ADDR PUT_ADDR="${PUT_ADDR:-$ADDR}" PYTHONDONTWRITEBYTECODE=1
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
    ahead-worker) exec "$cache/python/bin/python" "$here/python/application/main.py" work-ahead ;;
    idle-worker) exec "$cache/python/bin/python" "$here/python/application/main.py" idle ;;
    http-worker | http-producer) exec "$BUILD_CACHE/sqs/bin/python" "$here/python/application/over_http.py" "${1#*-}" ;;
    boto3-worker | boto3-producer)
        # An SDK falls back to AWS's endpoints and to the instance metadata service, so it must reach nothing but loopback.
        [ "$(ip -oneline link | wc -l)" = 1 ] || { echo "$1 needs a network namespace that has only loopback" >&2; exit 64; }
        exec env -i ADDR="$ADDR" TUBE="$TUBE" JOB_SECONDS="${JOB_SECONDS:-0}" PUT_INTERVAL_MS="${PUT_INTERVAL_MS:-}" \
            AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null \
            AWS_SHARED_CREDENTIALS_FILE=/dev/null BOTO_CONFIG=/dev/null \
            "$BUILD_CACHE/sqs/bin/python" -B "$here/python/application/over_sqs.py" "${1#*-}"
        ;;
    adf-worker | adf-producer) exec "$cache/python/bin/python" "$here/python/application/over_adf.py" "${1#*-}" ;;
    websocket-worker) exec "$cache/python/bin/python" "$here/python/application/over_websocket.py" docs/guides/workers.md ;;
    trellis-worker)
        # shellcheck disable=SC2016 # the worker's shell expands this
        exec "${TRELLIS:?set TRELLIS to the binary}" worker --api "$ADDR" --queue "$TUBE" --exec 'echo "run $(cut -d \" -f 4)"'
        ;;
    beaneater-worker) exec ruby "$here/ruby/worker.rb" ;;
    go-beanstalk-worker) exec "$cache/go/worker" ;;
    *) echo "usage: ADDR=host:port run.sh PROGRAM; tests/clients/README.md lists the programs" >&2; exit 64 ;;
esac
