//! Tests of the bookkeeping of restricted sessions.

use std::sync::Arc;

use trellis_api::permissions::Permissions;
use trellis_types::JobId;
use trellis_wire::beanstalk::Request;

use super::{RESERVE, SessionFixture, put};
use crate::ClientRights;

#[test]
fn a_job_that_the_check_does_not_find_is_no_longer_tracked() {
    let mut fixture = SessionFixture::new();
    let worker = fixture.connect();
    fixture.send(&worker, [put("x"), RESERVE]);
    fixture.commit_all();
    fixture.advance(61_000);
    fixture.commit_all();
    let rights = ClientRights {
        name: "shop".to_owned(),
        origin: "a test".to_owned(),
        permissions: Permissions::default(),
    };
    fixture.table.set_rights(worker.id, Arc::new(rights));

    fixture.send(&worker, [Request::Delete(JobId(1))]);
    let check = fixture.reads.pop().expect("a check");
    fixture.table.on_job_checked(&check, None, fixture.now);
    fixture.run_effects();
    assert_eq!(
        worker.take_replies(),
        ["inserted 1", "reserved 1", "NotFound"]
    );
    assert!(!fixture.table.sessions[&worker.id].may_have_jobs());
}
