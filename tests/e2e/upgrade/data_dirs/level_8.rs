//! The archive of release 0.9.0, whose backup also has the unresolved failed jobs.

use trellis_testkit::Release;

use super::{level_5, level_7};

#[test]
fn the_data_directory_is_intact() {
    level_7::check_data_directory(Release::V0_9);
}

#[test]
fn the_backup_is_restored_with_its_failed_jobs() {
    let fixture = level_5::check_backup(Release::V0_9);
    assert_eq!(fixture.assert_responses("level-6/responses.json"), 1);
    fixture.assert_level_7_state();
    for (queue, expired) in [("/queues/auto.expired", 1), ("/queues/payments", 0)] {
        let found = fixture.get(queue);
        assert_eq!(found["expired_failed_jobs"], expired, "{queue}");
    }
    fixture.assert_failed_payments_can_be_retried();
}
