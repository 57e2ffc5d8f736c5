//! Who is told of a job, and when a departure is known.

use bytes::Bytes;
use trellis_queue::{
    Command, FEATURE_LEVEL, LeaderCommand, Setting,
    managed::{Policy, Pull, SetQueue},
};
use trellis_types::{JobId, Seconds, Timestamp, TubeName};
use trellis_wire::beanstalk::Request;

use super::{COMMIT_TIMEOUT, Client, POLL, RESERVE, Story, put};
use crate::{Call, origin::DeliveryLease};

impl Story {
    /// At the newest level. Nobody has said yet that it hears this node.
    fn begins_leased() -> Self {
        let mut story = Self::begins();
        story.leads(LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL)));
        story
    }

    /// The leader hears this node now, and goes on doing so for a while.
    fn is_heard(&mut self) {
        let lease = DeliveryLease {
            term: 1,
            until: Timestamp(self.at + 750),
        };
        self.origin.extend_delivery(Self::own(1), lease, self.now);
        self.settles();
    }

    /// The leader suspends this node and takes back what it was given so long ago or less.
    fn is_given_up(&mut self, ms: u64) {
        let origin = Self::own(1);
        let after = Timestamp(self.at - ms);
        self.leads(LeaderCommand::SuspendOrigin(origin));
        self.leads(LeaderCommand::TakeBack { origin, after });
    }

    fn reserves(&self, job: u64) -> u32 {
        let view = self.machine.job(JobId(job), Timestamp(self.at));
        view.expect("it is there").reserves
    }
}

#[test]
fn a_client_hears_of_a_job_only_while_the_leader_hears_its_node() {
    let mut story = Story::begins_leased();
    let (ann, bob) = (story.client(), story.client());
    story.is_heard();
    story.say(&ann, [RESERVE]);
    story.say(&bob, [put("x"), put("y")]);
    story.run();
    assert_eq!(ann.hears(), ["reserved 1"]);

    story.wait(1_000);
    story.say(&ann, [RESERVE]);
    story.run();
    assert_eq!(ann.hears(), [""; 0], "it may be taken back");
    story.is_heard();
    assert_eq!(ann.hears(), ["reserved 2"]);
    assert_eq!(bob.hears(), ["inserted 1", "inserted 2"]);
}

#[test]
fn what_is_taken_back_is_asked_for_again_for_as_long_as_is_left() {
    let mut story = Story::begins_leased();
    let (ann, bob) = (story.client(), story.client());
    let within = |seconds| Request::ReserveWithTimeout(Seconds(seconds));
    story.is_heard();
    story.say(&ann, [within(5)]);
    story.run();
    story.wait(2_000);
    story.say(&bob, [put("x")]);
    story.run();
    story.is_given_up(1_000);
    assert_eq!((ann.hears().len(), story.reserves(1)), (0, 0));
    // Passed over: somebody else may have the job now.
    story.run();
    story.wait(2_900);
    story.tick();
    assert_eq!(ann.hears(), [""; 0]);
    story.leads(LeaderCommand::ResumeOrigin(Story::own(1)));
    story.is_heard();
    assert_eq!(
        (ann.hears(), story.reserves(1)),
        (vec!["reserved 1".into()], 1)
    );
}

/// What stands behind the reserve may have been carried out: it can't be asked again in its place.
#[test]
fn a_pipeline_whose_job_is_taken_back_is_given_up() {
    let mut story = Story::begins_leased();
    let ann = story.client();
    story.say(&ann, [put("x"), POLL, put("y")]);
    story.run();
    assert_eq!(ann.hears(), ["inserted 1"]);
    story.is_given_up(1_000);
    assert_eq!(ann.hears(), ["closed: Fenced"]);
    story.run();
    assert_eq!((story.machine.server().ready, story.reserves(1)), (2, 0));
}

#[test]
fn a_worker_that_hung_up_uses_up_no_attempt_whenever_it_is_noticed() {
    let mut story = Story::begins_leased();
    story.is_heard();
    let ways: [fn(&mut Story, &Client); 2] = [Story::hangs_up, Story::half_closes];
    for (job, leaves) in (1..).zip(ways) {
        let (ann, bob) = (story.client(), story.client());
        story.say(&ann, [RESERVE]);
        story.run();
        // The put is on its way already.
        story.say(&bob, [put("x")]);
        story.hand();
        leaves(&mut story, &ann);
        story.commit();
        story.run();
        assert!(!ann.hears().contains(&format!("reserved {job}")));
        assert_eq!(
            (story.machine.server().ready, story.reserves(job)),
            (job, 0)
        );
    }
}

/// Whoever polls after somebody has left must find what that one held, through whatever node.
#[test]
fn who_quits_hears_the_end_when_its_jobs_are_free() {
    let mut story = Story::begins_leased();
    story.is_heard();
    let (ann, bob) = (story.client(), story.client());
    story.say(&ann, [put("x"), POLL]);
    story.run();
    ann.hears();
    story.say(&ann, [Request::Quit]);
    assert_eq!(ann.hears(), [""; 0]);
    story.run();
    assert_eq!(
        (ann.hears(), story.machine.server().ready),
        (vec!["closed: Quit".into()], 1)
    );
    story.say(&bob, [Request::Quit]);
    assert_eq!(bob.hears(), ["closed: Quit"], "it never held anything");
}

#[test]
fn who_quits_does_not_wait_for_a_leader_for_ever() {
    let mut story = Story::begins_leased();
    story.is_heard();
    let ann = story.client();
    story.say(&ann, [put("x"), POLL]);
    story.run();
    ann.hears();
    story.say(&ann, [Request::Quit]);
    story.wait(COMMIT_TIMEOUT.as_millis() as u64);
    assert_eq!(ann.hears(), ["closed: Quit"]);
}

/// Webhooks, and workers on WebSockets.
#[test]
fn messages_that_were_pulled_are_told_and_taken_back_as_jobs_are() {
    let mut story = Story::begins_leased();
    let (ann, bob) = (story.client(), story.client());
    let set = SetQueue {
        tube: TubeName::default_tube(),
        version: None,
        policy: Policy::default(),
        salt: 0,
        notes: Bytes::new(),
    };
    let pull = Pull {
        tube: TubeName::default_tube(),
        max: 10,
        bytes_max: 1_000,
        timeout: None,
        wait: None,
        lease: false,
        request: None,
        only: None,
        runs: false,
        worker: None,
    };
    story.say(
        &bob,
        [Call::Ask(Box::new(Command::SetQueue(Box::new(set))))],
    );
    story.run();
    bob.hears();
    story.say(&ann, [Call::Ask(Box::new(Command::Pull(Box::new(pull))))]);
    story.run();
    story.say(&bob, [put("x")]);
    story.run();
    assert_eq!(ann.hears(), [""; 0], "it may be taken back");
    story.is_given_up(1_000);
    assert_eq!((ann.hears().len(), story.reserves(1)), (0, 0));
    story.leads(LeaderCommand::ResumeOrigin(Story::own(1)));
    story.is_heard();
    story.run();
    let heard = ann.hears();
    assert!(
        heard.len() == 1 && heard[0].starts_with("Pulled"),
        "{heard:?}"
    );
    assert_eq!(story.reserves(1), 1);
}

/// A queue with one message, and a pull that the leader has received but not committed.
fn pull_in_flight(lease: bool) -> (Story, Client) {
    let mut story = Story::begins_leased();
    let client = story.client();
    let queue = Command::SetQueue(Box::new(SetQueue {
        tube: TubeName::default_tube(),
        version: None,
        policy: Policy::default(),
        salt: 1,
        notes: Bytes::new(),
    }));
    story.say(&client, [Call::Ask(Box::new(queue)), put("x").into()]);
    story.run();
    let pull = Command::Pull(Box::new(Pull {
        tube: TubeName::default_tube(),
        max: 1,
        bytes_max: 100,
        timeout: None,
        wait: Some(Seconds(10)),
        lease,
        request: None,
        only: None,
        runs: false,
        worker: None,
    }));
    story.say(&client, [Call::Ask(Box::new(pull))]);
    story.hand();
    (story, client)
}

#[test]
fn a_lease_that_commits_after_its_request_timed_out_is_an_incident() {
    // Without a lease, closing the session returns the message.
    for lease in [true, false] {
        let (mut story, _) = pull_in_flight(lease);
        story.wait(COMMIT_TIMEOUT.as_millis() as u64);
        story.run();
        assert_eq!(story.origin.undelivered_leases.len(), usize::from(lease));
    }
}

#[test]
fn a_lease_that_is_still_withheld_when_its_request_ends_is_an_incident() {
    for withheld in [true, false] {
        let (mut story, client) = pull_in_flight(true);
        story.run();
        if !withheld {
            story.is_heard();
        }
        story.hangs_up(&client);
        assert_eq!(story.origin.undelivered_leases.len(), usize::from(withheld));
    }
}
