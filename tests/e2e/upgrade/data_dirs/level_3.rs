//! The archives from release 0.2.0 on, which also have SQS queues and message history. See
//! `tests/folders/level-3.sh`.

use std::process::Command;

use serde_json::{Value, json};
use trellis_testkit::Release;

use super::{ReleaseFixture, assert_includes};

impl ReleaseFixture {
    /// Sends an SQS request with curl, which can sign it.
    fn sqs_with(&self, options: &[&str], action: &str, request: &Value) -> Value {
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--noproxy", "*"])
            .args(["--header", "Content-Type: application/x-amz-json-1.0"])
            .args(["--header", &format!("X-Amz-Target: AmazonSQS.{action}")])
            .args(["--data", &request.to_string()])
            .args(options)
            .arg(format!("http://{}/", self.address))
            .output()
            .expect("curl is installed");
        assert!(output.status.success(), "{action}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    fn sqs(&self, action: &str, request: &Value) -> Value {
        self.sqs_with(&["--fail-with-body"], action, request)
    }

    /// Asserts that attributes, tags and move tasks equal those that were recorded from the old
    /// release.
    fn assert_sqs_intact(&self) {
        let recorded: Vec<Value> =
            serde_json::from_str(&self.file("level-3/sqs.json")).expect("JSON");
        assert_eq!(recorded.len(), 5);
        for exchange in recorded {
            let action = exchange["action"].as_str().expect("an action");
            let response = self.sqs(action, &exchange["request"]);
            assert_includes(&response, &exchange["response"], action);
        }
    }

    /// Asserts that the access key, message attributes and the order of a message group still take
    /// effect.
    fn assert_sqs_usable(&self) {
        let receive = |queue| json!({ "QueueUrl": url(queue), "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"] });
        let key = self.file("level-3/access-key");
        // The `Via` header makes the request remote, so that it needs a signature.
        let signed = [
            ["--header", "Via: proxy"],
            ["--aws-sigv4", "aws:amz:us-east-1:sqs"],
            ["--user", &key],
        ]
        .concat();
        let attributes = json!({
            "count": { "DataType": "Number", "StringValue": "7" },
            "blob": { "DataType": "Binary", "BinaryValue": "AP8=" },
        });
        assert_includes(
            &self.sqs_with(&signed, "ReceiveMessage", &receive("orders")),
            &json!({ "Messages": [{ "Body": "waiting", "MessageAttributes": attributes }] }),
            "orders",
        );
        let refused = self.sqs_with(&signed, "ReceiveMessage", &receive("events.fifo"));
        assert!(refused.to_string().contains("AccessDenied"), "{refused}");
        assert_includes(
            &self.sqs("ReceiveMessage", &receive("events.fifo")),
            &json!({ "Messages": [{ "Body": "first" }, { "Body": "second" }] }),
            "events.fifo",
        );
    }

    fn assert_history_intact(&self) {
        assert_eq!(self.assert_responses("level-3/history.json"), 4);
    }
}

fn url(queue: &str) -> String {
    format!("http://localhost/000000000000/{queue}")
}

#[test]
fn the_data_directory_is_intact_before_and_after_a_restart() {
    check_data_directory(Release::V0_2);
}

#[test]
fn the_backup_is_restored_intact() {
    check_backup(Release::V0_2);
}

/// Returns the running node, for the checks of later levels.
pub(super) fn check_data_directory(release: Release) -> ReleaseFixture {
    let mut fixture = ReleaseFixture::unpack(release);
    fixture.nodes.start_all();
    fixture.assert_intact();
    fixture.assert_sqs_intact();
    fixture.assert_history_intact();

    fixture.restart();
    fixture.assert_sqs_intact();
    fixture.assert_history_intact();
    let receipt = fixture.file("level-3/receipt");
    fixture.sqs(
        "DeleteMessage",
        &json!({ "QueueUrl": url("orders"), "ReceiptHandle": receipt }),
    );
    assert_eq!(fixture.get("/queues/orders")["in_flight"], 0);
    fixture.assert_sqs_usable();
    fixture.assert_usable();
    fixture
}

pub(super) fn check_backup(release: Release) -> ReleaseFixture {
    let mut fixture = ReleaseFixture::unpack(release);
    fixture.restore();
    fixture.assert_sqs_intact();
    fixture.assert_sqs_usable();
    fixture.assert_usable();
    fixture
}
