//! The archives from release 0.4.0 on, which also have keys from bodies, a key that has used its
//! rate, a replaceable message, failure reports and an unfinished change of settings. See
//! `tests/folders/level-5.sh`.

use serde_json::{Value, json};
use trellis_testkit::{Release, wait_until};

use super::{ReleaseFixture, assert_includes, level_4};

impl ReleaseFixture {
    fn send(&self, queue: &str, body: Value) -> Value {
        let path = format!("/queues/{queue}/messages");
        self.api.expect_ok("POST", &path, json!({ "body": body }))["messages"][0].clone()
    }

    fn assert_level_5_state(&self) {
        assert_eq!(self.assert_responses("level-5/responses.json"), 7);
        self.assert_keys_are_found_and_limited();
        self.assert_pending_message_is_replaced();
        self.assert_change_of_settings_finishes();
    }

    fn assert_keys_are_found_and_limited(&self) {
        self.send("tenants", json!({ "tenant": "b", "job": "new" }));
        let expected = json!([
            { "labels": { "job": "keyless" } },
            { "labels": { "job": "new" }, "key": "b" },
        ]);
        let pulled = json!(self.pull("tenants"));
        assert_includes(&pulled, &expected, "key a has used its rate");
    }

    fn assert_pending_message_is_replaced(&self) {
        let sent = self.send("debounced", json!({ "id": 1, "version": 3 }));
        assert_eq!(sent["status"], "replaced");
        assert_eq!(self.get("/queues/debounced/stats")["backlog"], 1);
    }

    /// Each of the 100 keys has two messages. Once all keys are ordered, only their first ones are
    /// delivered.
    fn assert_change_of_settings_finishes(&self) {
        wait_until("the new settings to reach all keys", || {
            let queue = self.get("/queues/changing");
            queue["settings_pending"].as_null().ok_or(queue)
        });
        let pulls = std::iter::repeat_with(|| self.pull("changing"));
        let messages = pulls.take_while(|pulled| !pulled.is_empty()).flatten();
        let bodies: Vec<_> = messages.map(|message| message["body"].clone()).collect();
        assert_eq!(bodies, vec![json!(1); 100]);
    }
}

#[test]
fn the_data_directory_is_intact_and_finishes_its_change_of_settings() {
    check_data_directory(Release::V0_4);
}

#[test]
fn the_backup_is_restored_and_finishes_its_change_of_settings() {
    check_backup(Release::V0_4);
}

/// Returns the running node, for the checks of later levels.
pub(super) fn check_data_directory(release: Release) -> ReleaseFixture {
    let fixture = level_4::check_data_directory(release);
    assert_eq!(fixture.assert_responses("level-5/history.json"), 1);
    fixture.assert_level_5_state();
    fixture
}

pub(super) fn check_backup(release: Release) -> ReleaseFixture {
    let fixture = level_4::check_backup(release);
    fixture.assert_level_5_state();
    fixture
}
