# shellcheck shell=bash
# The steps of the table of fates in Symfony. The test sources this file in the application's directory.

configure() {
    mkdir -p src/Testing
    cp fates/Fates.php src/Testing
    cp fates/testing.yaml config/packages
    rm -rf var/cache
}

send() { php bin/console fates:send "$@"; }

# work OUTCOME ATTEMPTS [TRANSPORT]
work() { OUTCOME=$1 timeout 60 php bin/console messenger:consume "${3:-emails}" --sleep=0 --limit="$2" 2>&1 | tee -a worker.log; }

# Messenger has no timeout of its own, so a second worker gets the message after its time to run.
time_out() {
    send "$1" short_ttr
    OUTCOME=hang php bin/console messenger:consume emails >/dev/null 2>&1 &
    timeout 60 sh -c "until grep -q '$1 started' journal; do sleep 0.1; done"
    work succeed 1
    kill -9 $!
}

# Messenger cannot list this failure transport, so read its tube, which exists only after its first message.
list_failed() {
    trellis tubes list | grep '^failed ' >/dev/null || return 0
    curl -s http://127.0.0.1:11303/v1/queues/failed/messages?state=ready |
        php -r 'foreach (json_decode(stream_get_contents(STDIN))->messages as $message) echo "$message->name\n";'
}

show_log() { cat worker.log; }

# The listener's stamp must survive another failure.
retry_in_framework() {
    work throw 1 failed
    OUTCOME=succeed timeout 60 php bin/console messenger:failed:retry --force
}

retry_in_trellis() {
    trellis queues retry emails --state failed --name "$1" --yes --force
    work succeed 1
}

retry_everything() {
    work succeed 2 failed
    trellis queues retry emails --state failed --yes
}

check_setup() { php bin/console trellis:check emails "$@"; }
