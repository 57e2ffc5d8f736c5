//! The archives from release 0.3.0 on, which also have a proxied session and an orphaned
//! reservation. See `tests/folders/level-4.sh`.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    time::Duration,
};

use trellis_testkit::{Client, Release};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::{ReleaseFixture, level_3};

impl ReleaseFixture {
    /// Returns the job that the old release gave to `client`, and asserts that it is still
    /// reserved.
    fn reserved_job(&self, client: &str) -> JobId {
        let replies = self.file(&format!("level-4/{client}"));
        let job = replies
            .lines()
            .find_map(|line| line.strip_prefix("INSERTED "));
        let job = JobId(job.expect("a put").parse().expect("an ID"));
        let stats = self
            .client()
            .statistics(&Request::StatsJob(job))
            .expect("its statistics");
        let stats = ["tube", "state", "reserves"].map(|key| &stats[key]);
        assert_eq!(stats, [client, "reserved", "1"]);
        job
    }

    fn client(&self) -> Client {
        Client::connect(self.nodes.address(0)).expect("a client")
    }

    /// Only an orphaned reservation lets another connection delete a reserved job.
    fn assert_orphan_is_taken_over(&self) {
        let delete = Request::Delete(self.reserved_job("orphaned"));
        self.client()
            .expect_reply(&delete, &Reply::Deleted)
            .expect("a takeover");
    }

    /// Resumes the session as its proxy would. It gets its two replies, and holds its job again.
    fn assert_session_is_resumed(&self) {
        let job = self.reserved_job("proxied");
        let mut stream = TcpStream::connect(self.nodes.address(0)).expect("a connection");
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .expect("a timeout");
        let mut replies = BufReader::new(stream.try_clone().expect("a socket"))
            .lines()
            .map(|line| line.expect("a reply"))
            .filter(|line| !line.starts_with("HEARTBEAT"));
        write!(stream, "trellis-hello {:032}\r\n", 1).expect("sent");
        let welcome = replies.next().expect("a reply");
        let time = welcome.split(' ').nth(4).expect(&welcome);
        write!(stream, "trellis-resume 1 1 {time} true false\r\n").expect("sent");
        let id = job.0;
        for expected in [
            "RESUMED 2",
            &format!("INSERTED {id}"),
            &format!("RESERVED {id} 3"),
            "job",
        ] {
            assert_eq!(replies.next().as_deref(), Some(expected));
        }
        let refused = self
            .client()
            .expect_reply(&Request::Delete(job), &Reply::NotFound);
        refused.expect("the session holds the job");
    }
}

#[test]
fn the_data_directory_is_intact_and_keeps_its_session_and_its_orphan() {
    check_data_directory(Release::V0_3);
}

#[test]
fn the_backup_is_restored_with_its_session_and_its_orphan() {
    check_backup(Release::V0_3);
}

/// Returns the running node, for the checks of later levels.
pub(super) fn check_data_directory(release: Release) -> ReleaseFixture {
    let fixture = level_3::check_data_directory(release);
    fixture.assert_orphan_is_taken_over();
    fixture.assert_session_is_resumed();
    fixture
}

pub(super) fn check_backup(release: Release) -> ReleaseFixture {
    let fixture = level_3::check_backup(release);
    fixture.assert_orphan_is_taken_over();
    fixture.assert_session_is_resumed();
    fixture
}
