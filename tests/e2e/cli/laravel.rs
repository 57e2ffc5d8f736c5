//! Imitates a Laravel application and its worker.

use serde_json::json;
use trellis_testkit::user::text;

use super::Shell;

pub(super) fn uuid(order: u32) -> String {
    format!("44c9859e-f204-4c13-94c4-{order:012}")
}

/// Returns the body of a job. All jobs have the tenant `uuid(0)`.
pub(super) fn job(order: u32) -> String {
    let command = format!(r#"O:7:"App\Pay":2:{{s:5:"order";i:{order};s:10:"chainQueue";N;}}"#);
    let data = json!({ "command": command, "tenant": uuid(0) });
    json!({"uuid": uuid(order), "displayName": r"App\Pay", "data": data}).to_string()
}

impl Shell {
    #[track_caller]
    pub(super) fn prints(&self, line: &str, text: &str) {
        self.run(line, "").expect_exit(0, text);
    }

    pub(super) fn put(&self, tube: &str, body: &str) {
        self.run(&format!("tubes put {tube}"), body)
            .expect_exit(0, "");
    }

    /// Puts a job into an empty queue, deletes it as a worker, and reports an error of two lines.
    pub(super) fn give_up_on(&self, queue: &str, body: &str) {
        self.put(queue, body);
        let message = &self.ok(&format!("queues pull {queue} --json")).json()["messages"][0];
        self.ok(&format!(
            "queues ack {queue} {}",
            text(&message["lease_id"])
        ));
        let path = format!("/queues/{queue}/messages/{}/report", text(&message["id"]));
        let error = format!("declined{0}\nthe middle{0}", ".".repeat(200));
        self.api()
            .expect_ok("POST", &path, json!({ "error": error }));
    }
}
