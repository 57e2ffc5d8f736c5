//! Tests that a lease that may not reach its client ends early unless it is confirmed (ADR 0025).

use trellis_queue::{FEATURE_LEVEL, LeaderCommand};

use super::*;

const HOUR: Seconds = Seconds(3_600);

fn long_pull() -> PullCommand {
    PullCommand {
        timeout: Some(HOUR),
        wait: None,
        ..pull("q", 10)
    }
}

/// Creates a queue that drops a message at its first failure, and serves two messages to a pull
/// that has waited.
fn setup_waited(level: u32, pull: PullCommand) -> (Fixture, SessionId, Vec<PulledMessage>) {
    let (mut fixture, client) = setup_at_level(level);
    let policy = Policy {
        max_retries: Some(0),
        ..Policy::default()
    };
    fixture.configure_queue(client, "q", policy);
    let worker = fixture.new_session();
    let status = fixture.submit(worker, Command::Pull(Box::new(pull)));
    assert_eq!(status, CommandStatus::Blocked);
    fixture.pause(client, "q", 1);
    fixture.send_messages(client, "q", vec![message("a"), message("b")]);
    let Some(CommandReply::Managed(reply)) = fixture.at(1).tick().take_replies(worker).pop() else {
        panic!("the pull was not served");
    };
    let ManagedReply::Pulled(pulled) = *reply else {
        panic!("not pulled: {reply:?}");
    };
    assert_eq!(pulled.len(), 2);
    (fixture, client, pulled)
}

impl Fixture {
    /// Returns whether the leases were confirmed.
    fn confirm(&mut self, session: SessionId, leases: &[PulledMessage]) -> bool {
        let item = |lease: &PulledMessage| Settlement {
            job: lease.job,
            attempt: lease.attempt,
            disposition: Disposition::Confirm,
            response: None,
        };
        let command = SettleCommand {
            tube: name("q"),
            items: leases.iter().map(item).collect(),
            receipt_handles: false,
        };
        self.managed_reply(session, Command::Settle(Box::new(command)))
            == ManagedReply::Settled(vec![SettleOutcome::Applied; leases.len()])
    }
}

#[test]
fn an_unconfirmed_lease_ends_early_and_counts_as_no_delivery() {
    let (mut fixture, _, pulled) = setup_waited(FEATURE_LEVEL, long_pull());
    let job = pulled[0].job;
    assert_eq!(fixture.at(8).tick().state(job), "reserved");
    assert_eq!(fixture.at(9).tick().state(job), "ready");
    let stats = fixture.job(job);
    assert_eq!((stats.reserves, stats.timeouts), (0, 0));
    assert_eq!(fixture.totals("q").failed, 0);
}

#[test]
fn a_confirmed_lease_gets_its_full_timeout_and_its_expiry_counts() {
    let (mut fixture, client, pulled) = setup_waited(FEATURE_LEVEL, long_pull());
    let reported = fixture.message(pulled[0].job).until;
    assert_eq!(reported, Some(fixture.machine.now().after(HOUR)));
    assert!(fixture.at(5).confirm(client, &pulled));
    assert_eq!(fixture.at(3_605).tick().tube("q").reserved, 2);
    assert_eq!(fixture.at(3_606).tick().totals("q").dropped, 2);
}

#[test]
fn a_late_confirmation_fails_even_before_the_timer_has_fired() {
    let (mut fixture, client, pulled) = setup_waited(FEATURE_LEVEL, long_pull());
    fixture.at(9).apply_leader_command(LeaderCommand::Tick);
    assert_eq!(fixture.state(pulled[0].job), "reserved");
    assert!(!fixture.confirm(client, &pulled));
    assert_eq!(fixture.tick().pull_messages(client, long_pull()).len(), 2);
    assert!(!fixture.confirm(client, &pulled), "an earlier attempt");
}

#[test]
fn no_lease_is_confirmed_if_one_has_ended() {
    let (mut fixture, client, pulled) = setup_waited(FEATURE_LEVEL, long_pull());
    fixture.settle(client, "q", pulled[1], Disposition::Ack);
    assert!(!fixture.confirm(client, &pulled));
    assert_eq!(fixture.at(9).tick().state(pulled[0].job), "ready");
}

#[test]
fn a_repeated_confirmation_does_not_shorten_an_extended_lease() {
    let (mut fixture, client, pulled) = setup_waited(FEATURE_LEVEL, long_pull());
    assert!(fixture.confirm(client, &pulled));
    fixture.settle(client, "q", pulled[0], Disposition::Extend(Seconds(7_200)));
    assert!(fixture.confirm(client, &pulled));
    assert_eq!(fixture.at(7_000).tick().state(pulled[0].job), "reserved");
}

#[test]
fn a_pull_that_does_not_wait_is_provisional_only_if_it_commits_late() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "q", Policy::default());
    let pull = PullCommand {
        provisional_after: Some(fixture.machine.now().after(Seconds(1))),
        ..long_pull()
    };
    let jobs = [1, 2].map(|second| {
        let job = fixture.at(second).send_message(client, "q", message("a"));
        fixture.pull_messages(client, pull.clone());
        job
    });
    fixture.at(10).tick();
    assert_eq!(jobs.map(|job| fixture.state(job)), ["reserved", "ready"]);
}

#[test]
fn short_leases_sessions_and_lower_levels_need_no_confirmation() {
    for (level, timeout, lease) in [(5, Seconds(7), true), (5, HOUR, false), (4, HOUR, true)] {
        let pull = PullCommand {
            timeout: Some(timeout),
            lease,
            ..long_pull()
        };
        let (fixture, _, pulled) = setup_waited(level, pull);
        let job = pulled[0].job;
        assert_ne!(fixture.message(job).holder, Some(SessionId::PROVISIONAL));
        let deadline = fixture.machine.now().after(timeout);
        assert_eq!(fixture.machine.deadline(job), Some(deadline));
    }
}
