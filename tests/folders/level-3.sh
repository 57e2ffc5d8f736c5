# shellcheck shell=sh disable=SC2154 # write-managed.sh sets the variables
# Sourced by write-managed.sh: the state that feature level 3 introduced. It adds the directory level-3 to the archive:
#
#   sqs.json        SQS requests with the release's responses
#   history.json    API responses about message history, which backups do not contain
#   access-key      ID:SECRET of an SQS access key that is valid only for this data
#   receipt         the receipt handle of the message in flight in `orders`

mkdir "$work/level-3"

sqs() {
    curl -sS --noproxy '*' --fail-with-body "http://$TRELLIS_API/" -H "X-Amz-Target: AmazonSQS.$1" \
        -H 'Content-Type: application/x-amz-json-1.0' -d "$2"
}
# sqs_on ACTION QUEUE [MEMBERS]
sqs_on() { sqs "$1" "{\"QueueUrl\": \"http://localhost/000000000000/$2\"${3:+, $3}}"; }
arn=arn:aws:sqs:us-east-1:000000000000

# Before the snapshot, so that it is in RocksDB.
write_level_3_state() {
    sqs CreateQueue '{"QueueName": "orders-dead", "Attributes": {"MessageRetentionPeriod": "1209600"}}'
    sqs CreateQueue "$(jq -n --arg dead "$arn:orders-dead" '{QueueName: "orders", tags: {team: "shop"}, Attributes: {
        MessageRetentionPeriod: "1209600", VisibilityTimeout: "43200", MaximumMessageSize: "4096",
        RedrivePolicy: ({deadLetterTargetArn: $dead, maxReceiveCount: 1} | tojson)}}')"
    sqs CreateQueue '{"QueueName": "events.fifo", "Attributes": {"FifoQueue": "true", "ContentBasedDeduplication": "true",
        "MessageRetentionPeriod": "1209600"}}'

    # A message dies, returns by a move task, and is then in flight.
    sqs_on SendMessage orders '"MessageBody": "in flight"'
    receipt=$(sqs_on ReceiveMessage orders | jq '.Messages[0].ReceiptHandle')
    sqs_on ChangeMessageVisibility orders "\"ReceiptHandle\": $receipt, \"VisibilityTimeout\": 0"
    await orders-dead '.ready == 1'
    sqs StartMessageMoveTask "{\"SourceArn\": \"$arn:orders-dead\"}"
    until sqs ListMessageMoveTasks "{\"SourceArn\": \"$arn:orders-dead\"}" | grep -q COMPLETED; do sleep 0.1; done
    sqs_on ReceiveMessage orders | jq -j '.Messages[0].ReceiptHandle' >"$work/level-3/receipt"

    sqs_on SendMessage orders '"MessageBody": "waiting", "MessageAttributes": {
        "count": {"DataType": "Number", "StringValue": "7"}, "blob": {"DataType": "Binary", "BinaryValue": "AP8="}}'
    sqs_on SendMessage events.fifo '"MessageBody": "first", "MessageGroupId": "g"'
    "$program" token create shop --sqs --rights consume:orders |
        sed -n 's/.*AWS_[A-Z_]*=//p' | paste -s -d : | tr -d '\n' >"$work/level-3/access-key"

    queues create archived --history 3650d --max-retries 1 --retry-delay 0
    finish_archived stored

    # The queue is paused, so nothing connects to the URL.
    queues create options
    queues pause options
    api queues/options/consumer -X PUT -d "{\"kind\": \"url\", \"url\": \"http://$TRELLIS_API/unused\",
        \"headers\": {\"X-Tenant\": \"a\"}, \"id_prefix\": \"eu-\", \"outage_grace_s\": 77}" >/dev/null
}

# Sends a message that fails once and then succeeds.
finish_archived() {
    queues send archived "\"$1\"" --key "$1" --label "place=$1"
    queues fail archived "$(queues pull archived --json | jq -r '.messages[0].lease_id')" --error "$1 failed"
    queues ack archived "$(queues pull archived --wait 30 --json | jq -r '.messages[0].lease_id')"
}

# After the snapshot. It also records the responses.
write_level_3_log() {
    sqs_on SendMessage events.fifo '"MessageBody": "second", "MessageGroupId": "g", "MessageDeduplicationId": "two"'
    finish_archived logged

    record() { sqs "$1" "$2" | jq --arg action "$1" --argjson request "$2" '{$action, $request, response: .}'; }
    {
        for queue in orders orders-dead events.fifo; do
            record GetQueueAttributes "{\"QueueUrl\": \"http://localhost/000000000000/$queue\", \"AttributeNames\": [\"All\"]}"
        done
        record ListQueueTags '{"QueueUrl": "http://localhost/000000000000/orders"}'
        record ListMessageMoveTasks "{\"SourceArn\": \"$arn:orders-dead\"}"
    } | jq -s . >"$work/level-3/sqs.json"

    timelines=$(api queues/archived/search | jq -r '"messages/" + .messages[].id')
    # shellcheck disable=SC2086 # one path per word
    record_responses 'queues/archived/search?label.place=stored' 'queues/archived/search?key=logged' $timelines >"$work/level-3/history.json"
}
