//! The SQS frontend, through curl. `tests/sqs` tests it in depth with the SDKs.

use std::process::Command;

use serde_json::{Value, json};
use trellis_testkit::{
    process::Cluster,
    user::{text, user},
};

/// Sends a request that is signed with `key`, which has the form `ID:SECRET`.
fn call(cluster: &Cluster, key: &str, action: &str, request: &Value) -> Value {
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--noproxy", "*"])
        // With a `Via` header, the node treats the request as remote and verifies its signature.
        .args(["--header", "Via: proxy"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:sqs", "--user", key])
        .args(["--header", "Content-Type: application/x-amz-json-1.0"])
        .args(["--header", &format!("X-Amz-Target: AmazonSQS.{action}")])
        .args(["--data", &request.to_string()])
        .arg(format!("http://{}/", cluster.api_address(0)))
        .output()
        .expect("curl is installed");
    assert!(output.status.success(), "{action}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn a_signed_client_sends_receives_and_deletes_a_message() {
    let settings = [("TRELLIS_API_AUTH", "remote")];
    let cluster = Cluster::builder().settings(&settings).start();
    let cluster = cluster.expect("a node");
    let api = user(&cluster, 0);
    let token = json!({"name": "shop", "rights": ["admin:orders"], "kind": "sqs"});
    let token = api.expect_ok("POST", "/tokens", token);
    let id = text(&token["access_key_id"]);
    let key = format!("{id}:{}", text(&token["token"]));
    let sqs = |action, request| call(&cluster, &key, action, &request);

    let url = sqs("CreateQueue", json!({"QueueName": "orders"}))["QueueUrl"].clone();
    let send = json!({"QueueUrl": url, "MessageBody": "hello"});
    let refused = call(&cluster, &format!("{id}:wrong"), "SendMessage", &send);
    assert!(
        refused.to_string().contains("SignatureDoesNotMatch"),
        "{refused}"
    );
    sqs("SendMessage", send);

    let received = sqs("ReceiveMessage", json!({"QueueUrl": url}));
    let message = &received["Messages"][0];
    assert_eq!(message["Body"], "hello", "{received}");
    let receipt = &message["ReceiptHandle"];
    sqs(
        "DeleteMessage",
        json!({"QueueUrl": url, "ReceiptHandle": receipt}),
    );
    let stats = api.expect_ok("GET", "/queues/orders/stats", Value::Null);
    assert_eq!(
        (&stats["backlog"], &stats["totals"]["done"]),
        (&json!(0), &json!(1))
    );
}
