# shellcheck shell=bash
# The steps of the table of fates in Laravel. The test sources this file in the application's directory.

# With cached configuration, Laravel no longer reads `.env`.
configure() { php artisan config:cache; }

send() { php artisan fates:send "$@"; }

# work OUTCOME ATTEMPTS [OPTION...]
work() { OUTCOME=$1 timeout 60 php artisan queue:work --tries=3 --sleep=0 --max-jobs="$2" "${@:3}"; }

# The worker kills itself after each timeout. The job then waits for `retry_after`, and Laravel gives up at the second.
time_out() {
    send "$1"
    work hang 1 --tries=2 --timeout=2 || test $? = 137
    trellis queues retry emails --state delayed --yes
    work hang 1 --tries=2 --timeout=2 || test $? = 137
}

list_failed() { php artisan fates:failed; }

show_log() { cat storage/logs/laravel.log; }

# Both retries first run into the same error, which must leave one failed job.
retry_in_framework() {
    php artisan queue:retry all
    work throw 3
    php artisan queue:retry all
    work succeed 1
}

retry_in_trellis() {
    trellis queues retry emails --state failed --name "$1" --yes
    work throw 3
    test "$(list_failed | grep -c "$1")" = 1
    trellis queues retry emails --state failed --name "$1" --yes
    work succeed 1
}

retry_everything() {
    trellis queues retry emails --state failed --yes
    work succeed 2
    php artisan queue:retry all
}

fail_on_another_connection() { (OUTCOME=throw send GivenUp sync || true) | grep 'card declined'; }

check_setup() { php artisan trellis:check "$@"; }
