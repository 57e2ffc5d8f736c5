//! The archives from release 0.5.0 on, which also have failed jobs with traces, and history records
//! whose bodies are not yet copied. See `tests/folders/level-6.sh`.

use serde_json::json;
use trellis_testkit::{Release, user::text};

use super::{ReleaseFixture, assert_includes, level_5};

impl ReleaseFixture {
    /// Reads the body of every message in the history of the queue `uncopied`.
    fn assert_uncopied_bodies_are_intact(&self) {
        let found = self.get("/queues/uncopied/search?state=finished");
        let mut bodies = Vec::new();
        for message in found["messages"].as_array().expect("messages") {
            let timeline = self.get(&format!("/messages/{}", text(&message["id"])));
            bodies.push(timeline["message"]["body"].clone());
        }
        bodies.sort_by_key(|body| body["n"].as_u64());
        assert_eq!(bodies.len(), 12);
        for (n, body) in bodies.into_iter().enumerate() {
            let padding = "x".repeat(if n < 8 { 20_000 } else { 1 });
            assert_eq!(body, json!({ "n": n, "padding": padding }));
        }
    }

    pub(super) fn assert_failed_payments_can_be_retried(&self) {
        assert_eq!(self.get("/queues/payments")["failed_jobs"], 2);
        self.retry_failed_payments();
        assert_includes(
            &json!(self.pull("payments")),
            &json!([{ "body": { "place": "stored" } }, { "body": { "place": "logged" } }]),
            "the dismissed job is not retried",
        );
    }

    fn retry_failed_payments(&self) {
        self.api.expect_ok(
            "POST",
            "/queues/payments/failed-jobs/retry",
            json!({ "all": true }),
        );
    }
}

#[test]
fn the_data_directory_is_intact_and_its_unresolved_failed_jobs_can_be_retried() {
    check_data_directory(Release::V0_5);
}

#[test]
fn the_backup_is_restored_with_its_counters_and_without_its_failed_jobs() {
    check_backup(Release::V0_5);
}

/// Returns the running node, for the checks of later levels.
pub(super) fn check_data_directory(release: Release) -> ReleaseFixture {
    let fixture = level_5::check_data_directory(release);
    assert_eq!(fixture.assert_responses("level-6/responses.json"), 1);
    assert_eq!(fixture.assert_responses("level-6/history.json"), 5);
    fixture.assert_uncopied_bodies_are_intact();
    fixture.assert_failed_payments_can_be_retried();
    fixture
}

/// The queue had two unresolved failed jobs. These releases did not save them in backups.
pub(super) fn check_backup(release: Release) -> ReleaseFixture {
    let fixture = level_5::check_backup(release);
    assert_eq!(fixture.assert_responses("level-6/responses.json"), 1);
    assert_eq!(fixture.get("/queues/payments")["failed_jobs"], 0);
    fixture.retry_failed_payments();
    assert!(fixture.pull("payments").is_empty());
    fixture
}
