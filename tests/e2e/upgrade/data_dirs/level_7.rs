//! The archives of releases from 0.6.0 on, which also have an expired failed job, a period for
//! failed jobs, and a token that converts tubes. See `tests/folders/level-7.sh`.

use trellis_testkit::Release;

use super::{ReleaseFixture, level_6};

const TEN_YEARS_S: u64 = 3_650 * 24 * 60 * 60;

impl ReleaseFixture {
    pub(super) fn assert_level_7_state(&self) {
        let settings = &self.get("/queues/auto.kept")["settings"];
        assert_eq!(settings["failed_history_s"], TEN_YEARS_S);

        let bearer = format!("Bearer {}", self.file("level-7/token"));
        let headers = [("Authorization", bearer.as_str()), ("Via", "proxy")];
        let convert = |path| self.api.request_raw("POST", path, &headers, "").status;
        assert_eq!(convert("/queues/auto.kept/convert"), 200);
        assert_eq!(convert("/queues/other/convert"), 403);
    }
}

#[test]
fn the_data_directory_is_intact_and_counts_its_expired_failed_job() {
    check_data_directory(Release::V0_6);
}

#[test]
fn the_backup_is_restored_with_its_periods_and_tokens() {
    check_backup(Release::V0_6);
}

#[test]
fn the_data_directory_of_0_7_0_is_intact() {
    check_data_directory(Release::V0_7);
}

#[test]
fn the_backup_of_0_7_0_is_restored() {
    check_backup(Release::V0_7);
}

#[test]
fn the_data_directory_of_0_8_0_is_intact() {
    check_data_directory(Release::V0_8);
}

#[test]
fn the_backup_of_0_8_0_is_restored() {
    check_backup(Release::V0_8);
}

pub(super) fn check_data_directory(release: Release) {
    let fixture = level_6::check_data_directory(release);
    fixture.assert_level_7_state();
    let queue = fixture.get("/queues/auto.expired");
    assert_eq!(queue["expired_failed_jobs"], 1);
}

fn check_backup(release: Release) {
    let fixture = level_6::check_backup(release);
    fixture.assert_level_7_state();
    // These backups lack the two unresolved failed jobs of `payments`, which have expired too.
    for (queue, expired) in [("/queues/auto.expired", 1), ("/queues/payments", 2)] {
        assert_eq!(
            fixture.get(queue)["expired_failed_jobs"],
            expired,
            "{queue}"
        );
    }
}
