//! Tests of a session's decisions, as dialogues with its client and its nodes.

use trellis_types::{GroupId, ResumeRefusal, Timestamp};
use trellis_wire::beanstalk::proxy::Heartbeat;

use super::{
    early_replies::{REPETITION_WINDOW, UNCONFIRMED_MAX},
    shutdown::{HANDOVER_QUIET_PERIOD, QUIET_PERIOD},
    *,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const PUT: &str = "put 0 0 9 1\r\nx";

/// A job of group 1.
const REMOTE_JOB: u64 = 1 << 44 | 1;

/// Lines are written and returned with `|` in place of each CRLF.
struct Fixture {
    session: Session,
    now: Instant,
}

fn welcome(time: u64, routing_version: u64) -> Welcome {
    Welcome {
        cluster: "cluster".to_owned(),
        group: GroupId(0),
        body_bytes_max: 10,
        is_slow: false,
        heartbeat: Heartbeat {
            time: Timestamp(time),
            routing_version,
        },
    }
}

fn to_bytes(lines: &str) -> Vec<u8> {
    format!("{lines}|").replace('|', "\r\n").into_bytes()
}

fn take_lines(buffer: &mut BytesMut) -> String {
    let text = String::from_utf8_lossy(&buffer.split()).replace("\r\n", "|");
    text.trim_end_matches('|').to_owned()
}

impl Fixture {
    fn new() -> Self {
        let now = Instant::now();
        let session = Session::new(welcome(1, 0), TIMEOUT, now);
        Self { session, now }
    }

    /// Returns what the session sends to its node next.
    fn sent(&mut self) -> String {
        self.step(false);
        self.session.on_written(self.session.to_node.len());
        take_lines(&mut self.session.to_node)
    }

    /// Returns what the client has received.
    fn received(&mut self) -> String {
        take_lines(&mut self.session.to_client)
    }

    fn step(&mut self, has_other_node: bool) -> Step {
        self.session.advance(has_other_node, self.now)
    }

    fn client(&mut self, lines: &str) -> String {
        self.session.on_client_bytes(&to_bytes(lines), self.now);
        self.sent()
    }

    fn node(&mut self, lines: &str) -> String {
        self.session.on_node_bytes(&to_bytes(lines), self.now);
        self.sent()
    }

    fn fail_over(&mut self, welcome: Welcome) -> String {
        self.session.on_node_lost(self.now);
        assert_eq!(
            (self.step(false), self.step(true)),
            (Step::Search, Step::Switch)
        );
        self.session.switch(welcome, self.now);
        self.sent()
    }

    fn wait(&mut self, time: Duration) -> String {
        self.now += time;
        self.node("HEARTBEAT 1 0 true -")
    }

    /// Returns a session that has polled `a` and `b` in turn, and now watches only `a`.
    fn after_one_round() -> Self {
        let mut fixture = Self::new();
        for (next, previous) in [("a", "default"), ("b", "a"), ("a", "b")] {
            fixture.client(&format!("watch {next}"));
            fixture.node("WATCHING 2");
            fixture.client(&format!("ignore {previous}"));
            fixture.node("WATCHING 1");
        }
        fixture.received();
        fixture
    }

    fn reserve(&mut self, job: u64) {
        self.client("reserve");
        self.node(&format!("RESERVED {job} 1|x"));
        self.received();
    }
}

#[test]
fn only_writes_with_a_recorded_reply_have_commands_behind_them() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.client("delete 1|touch 2|peek 3|delete 3|reserve|stats"),
        "trellis-write 1 1 1 0 false|delete 1|trellis-write 2 1 1 0 false|touch 2|peek 3"
    );
    assert_eq!(fixture.node("DELETED|HEARTBEAT 7 0 true -|TOUCHED"), "");
    assert_eq!(
        fixture.node("NOT_FOUND"),
        "trellis-write 3 3 7 0 false|delete 3|trellis-write 4 3 7 0 false|reserve"
    );
    assert_eq!(fixture.node("NOT_FOUND|DEADLINE_SOON"), "stats");
    assert_eq!(
        fixture.received(),
        "DELETED|TOUCHED|NOT_FOUND|NOT_FOUND|DEADLINE_SOON"
    );
}

#[test]
fn a_move_restores_the_tubes_and_repeats_only_the_commands_without_a_reply() {
    let mut fixture = Fixture::new();
    for (request, reply) in [
        ("use a", "USING a"),
        ("watch b", "WATCHING 2"),
        ("watch c", "WATCHING 3"),
        ("watch d", "OUT_OF_MEMORY"),
        ("ignore default", "WATCHING 2"),
    ] {
        fixture.client(request);
        fixture.node(reply);
    }
    fixture.received();
    fixture.client(&format!("{PUT}|{PUT}|{PUT}|reserve-with-timeout 10"));
    fixture
        .session
        .on_node_bytes(b"INSERTED 1\r\nINSER", fixture.now);
    fixture.now += Duration::from_millis(2_400);
    assert_eq!(
        fixture.fail_over(welcome(9, 0)),
        "use a|watch c|ignore default|watch b|trellis-resume 1 2 1 false false"
    );
    assert_eq!(
        fixture.node("USING a|WATCHING 2|WATCHING 1|WATCHING 2|RESUMED 1"),
        ""
    );
    assert_eq!(fixture.session.take_completed_move(), None);
    assert_eq!(
        fixture.node("INSERTED 2"),
        "trellis-write 3 3 1 0 false|put 0 0 9 1|x|trellis-write 4 3 1 0 false|reserve-with-timeout 8"
    );
    assert_eq!(fixture.received(), "INSERTED 1|INSERTED 2");
    assert_eq!(
        fixture.session.take_completed_move(),
        Some((MoveReason::Lost, Duration::ZERO))
    );
}

#[test]
fn a_session_without_writes_moves_without_the_log() {
    let mut fixture = Fixture::new();
    fixture.client("stats");
    assert_eq!(fixture.fail_over(welcome(9, 0)), "stats");
}

#[test]
fn a_write_is_marked_as_repeated_once_a_router_may_have_received_it() {
    let mut fixture = Fixture::new();
    fixture.client("kick 1");
    fixture.fail_over(welcome(2, 3));
    assert_eq!(
        fixture.node("RESUMED 0"),
        "trellis-write 1 1 1 3 false|kick 1"
    );
    assert_eq!(
        fixture.fail_over(welcome(2, 4)),
        "trellis-resume 2 1 1 false false"
    );
    assert_eq!(
        fixture.node("RESUMED 0"),
        "trellis-write 1 1 1 3 true|kick 1"
    );
    fixture.node("NOT_RESUMED OTHER_GROUP");
    assert_eq!(
        fixture.step(false),
        Step::Close(Err(Failure::Refused(ResumeRefusal::OtherGroup)))
    );
}

#[test]
fn a_silent_node_is_left_only_if_another_is_found_first() {
    let mut fixture = Fixture::new();
    fixture.now = fixture.session.deadline(fixture.now);
    assert_eq!(fixture.step(false), Step::Search);
    assert_eq!(fixture.client("delete 1"), "");
    assert_eq!(
        fixture.node("HEARTBEAT 5 0 true -"),
        "trellis-write 1 1 5 0 false|delete 1"
    );
    assert_eq!(fixture.step(true), Step::Stay);

    fixture.now += SILENCE_MAX;
    assert_eq!(fixture.step(true), Step::Switch);
    fixture.now += TIMEOUT;
    assert_eq!(fixture.step(false), Step::Close(Err(Failure::NoNode)));
}

#[test]
fn a_draining_node_is_used_until_another_is_found_and_its_writes_are_answered() {
    let mut fixture = Fixture::new();
    fixture.node("LEAVE");
    assert_ne!(fixture.client("delete 1"), "");
    fixture
        .session
        .on_client_bytes(b"delete 2\r\n", fixture.now);
    assert_eq!(fixture.step(true), Step::Search);
    fixture.session.on_node_bytes(b"DELETED\r\n", fixture.now);
    assert_eq!(fixture.step(true), Step::Switch);
    assert!(fixture.session.to_node.is_empty());
}

#[test]
fn a_slow_node_that_sends_only_heartbeats_is_left_with_its_write_unanswered() {
    let mut fixture = Fixture::new();
    assert_ne!(fixture.client(PUT), "");
    fixture.node("LEAVE");
    for _ in 0..LAST_WRITES_TIMEOUT.as_secs() {
        assert_eq!(fixture.step(true), Step::Search);
        fixture.now += Duration::from_secs(1);
        (fixture.session).on_node_bytes(b"HEARTBEAT 5 0 true -\r\n", fixture.now);
    }
    assert_eq!(fixture.step(true), Step::Switch);
}

#[test]
fn with_shards_a_working_node_is_not_left_before_it_has_answered_a_write() {
    let mut fixture = Fixture::new();
    assert_ne!(fixture.client(PUT), "");
    fixture.node("LEAVE");
    for _ in 0..2 * LAST_WRITES_TIMEOUT.as_secs() {
        (fixture.session).on_node_bytes(b"HEARTBEAT 5 1 true -\r\n", fixture.now);
        assert_eq!(fixture.step(true), Step::Search);
        fixture.now += Duration::from_secs(1);
    }
}

#[test]
fn a_job_of_another_group_ties_the_session_to_its_node() {
    let mut fixture = Fixture::new();
    fixture.reserve(REMOTE_JOB);
    fixture.node("LEAVE");
    assert_eq!(fixture.step(true), Step::Stay);
    fixture.client(&format!("delete {REMOTE_JOB}"));
    fixture.node("DELETED");
    assert_eq!(fixture.step(true), Step::Switch);

    fixture.reserve(REMOTE_JOB);
    fixture.session.on_node_lost(fixture.now);
    assert_eq!(
        fixture.step(true),
        Step::Close(Err(Failure::JobOfOtherGroup))
    );
}

#[test]
fn the_session_is_ended_only_after_the_last_reply() {
    for (last_line, hang_up, end) in [("quit", "", "quit"), ("", "trellis-hang-up", "trellis-end")]
    {
        let mut fixture = Fixture::new();
        fixture.client(PUT);
        match last_line {
            "" => fixture.session.on_input_ended(),
            line => fixture
                .session
                .on_client_bytes(&to_bytes(line), fixture.now),
        }
        assert_eq!(fixture.sent(), hang_up);
        fixture.fail_over(welcome(1, 0));
        assert_eq!(fixture.node("RESUMED 1|INSERTED 1"), end);
        fixture.session.on_node_lost(fixture.now);
        assert_eq!(
            (fixture.step(false), &*fixture.received()),
            (Step::Close(Ok(())), "INSERTED 1")
        );
    }
}

#[test]
fn the_jobs_of_a_client_that_dies_during_a_failover_are_released() {
    let mut fixture = Fixture::new();
    fixture.reserve(1);
    fixture.session.on_node_lost(fixture.now);
    fixture.session.on_client_lost();
    assert_eq!(
        fixture.fail_over(welcome(9, 0)),
        "trellis-hang-up|trellis-resume 1 2 9 true true"
    );
    assert_eq!(fixture.node("RESUMED 0"), "trellis-end");
}

#[test]
fn a_client_cannot_send_the_lines_of_the_proxy() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.client("trellis-end"),
        "trellis-invalid UNKNOWN_COMMAND -"
    );
    fixture.node("UNKNOWN_COMMAND");
    assert_eq!(
        fixture.client("put 0 0 9 11|trellis-end"),
        "trellis-invalid JOB_TOO_BIG cmd-put"
    );
}

#[test]
fn input_is_left_unread_while_the_pipeline_is_full() {
    let mut fixture = Fixture::new();
    let limit = trellis_types::limits::RESUMABLE_REPLIES_MAX;
    let sent = fixture.client(&vec!["touch 1"; limit + 1].join("|"));
    assert_eq!(
        (sent.matches("touch").count(), fixture.session.wants_input()),
        (limit, false)
    );
    assert_eq!(fixture.node("TOUCHED").matches("touch").count(), 1);
    assert!(fixture.session.wants_input());
}

#[test]
fn a_command_that_breaks_every_connection_is_not_repeated_forever() {
    let mut fixture = Fixture::new();
    fixture.client("peek 1");
    for _ in 0..=FRUITLESS_MOVES_MAX {
        fixture.fail_over(welcome(1, 0));
    }
    assert_eq!(
        fixture.step(false),
        Step::Close(Err(Failure::ClosedRepeatedly))
    );
}

#[test]
fn a_stopping_proxy_lets_a_worker_finish_its_jobs_and_gives_it_no_other() {
    let mut fixture = Fixture::new();
    fixture.reserve(1);
    fixture.reserve(2);
    fixture.session.on_stopping();
    assert!(
        fixture
            .client("delete 1|reserve|delete 2")
            .ends_with("delete 1")
    );
    assert_eq!(fixture.node("DELETED"), "");
    assert!(fixture.wait(Duration::from_secs(1)).ends_with("delete 2"));
    assert!(fixture.session.is_working());
    fixture.node("DELETED");
    assert!(!fixture.session.is_working());
    assert_eq!(fixture.client("reserve-with-timeout 0|reserve"), "");
    assert_eq!(fixture.wait(Duration::from_secs(2)), "");
    assert_eq!(
        fixture.received(),
        "DELETED|DEADLINE_SOON|DELETED|TIMED_OUT"
    );
    fixture.session.on_closing(false, fixture.now);
    assert_eq!(fixture.sent(), "trellis-hang-up|trellis-end");
}

#[test]
fn a_stopping_proxy_cancels_a_reserve_but_delivers_a_job_that_was_on_its_way() {
    for (reply, received) in [("TIMED_OUT", ""), ("RESERVED 1 1|x", "RESERVED 1 1|x")] {
        let mut fixture = Fixture::new();
        fixture.client("reserve");
        fixture.session.on_stopping();
        assert_eq!(fixture.sent(), "trellis-hang-up stopping");
        assert!(fixture.session.is_working());
        assert_eq!(fixture.node(reply), "");
        assert_eq!(fixture.received(), received);
        assert_eq!(fixture.session.is_working(), !received.is_empty());
    }
}

#[test]
fn a_closing_proxy_disconnects_a_busy_producer_between_two_commands() {
    let mut fixture = Fixture::new();
    fixture.session.on_stopping();
    fixture.session.on_closing(false, fixture.now);
    assert_ne!(fixture.client(PUT), "");
    fixture.now += QUIET_PERIOD;
    assert_eq!(fixture.client(PUT), "");
    assert_eq!(fixture.node("INSERTED 1"), "trellis-hang-up|trellis-end");
    assert_eq!(fixture.received(), "INSERTED 1");
}

#[test]
fn the_next_process_restores_the_tubes_and_a_blocked_reserve_unnoticed() {
    for (reserve, received, repeated) in [
        ("reserve", "", "trellis-write 1 1 1 0 false|reserve"),
        ("reserve-with-timeout 9", "TIMED_OUT", ""),
    ] {
        let mut old = Fixture::new();
        old.client("use a|watch b");
        old.node("USING a");
        old.node("WATCHING 2");
        old.received();
        old.session.on_stopping();
        old.client(reserve);
        old.session.on_closing(true, old.now);
        assert_eq!(old.sent(), "trellis-hang-up|trellis-end");
        assert_eq!(old.received(), received);

        let mut new = Fixture::new();
        let commands = old.session.handover().expect("a handover");
        new.session.take_over(&commands);
        assert_eq!(new.sent(), "use a");
        assert_eq!(new.node("USING a"), "watch b");
        assert_eq!(new.node("WATCHING 2"), repeated);
        assert_eq!(new.received(), "");
    }
}

#[test]
fn a_handover_waits_for_the_end_and_the_reply_of_a_command() {
    let mut fixture = Fixture::new();
    fixture.session.on_stopping();
    fixture.session.on_closing(true, fixture.now);
    assert_eq!(fixture.sent(), "");
    fixture.client("put 0 0 9 1");
    assert_eq!(fixture.wait(HANDOVER_QUIET_PERIOD), "");
    assert!(fixture.client("x").ends_with("put 0 0 9 1|x"));
    assert_eq!(fixture.session.handover(), None);
    assert_eq!(fixture.node("INSERTED 1"), "trellis-hang-up|trellis-end");
    assert_eq!(fixture.received(), "INSERTED 1");
    assert_eq!(fixture.session.handover().as_deref(), Some(""));
}

#[test]
fn a_client_whose_tube_cannot_be_restored_is_disconnected_before_its_put() {
    let mut fixture = Fixture::new();
    fixture.session.take_over("use a,");
    assert_eq!(fixture.client(PUT), "use a");
    (fixture.session).on_node_bytes(&to_bytes("OUT_OF_MEMORY"), fixture.now);
    assert_eq!(fixture.step(false), Step::Close(Err(Failure::TubeRefused)));
}

#[test]
fn a_failed_session_is_not_handed_over() {
    let mut fixture = Fixture::new();
    fixture.session.take_over("use a,");
    assert_eq!(fixture.sent(), "use a");
    fixture.session.on_closing(true, fixture.now);
    fixture.now += HANDOVER_QUIET_PERIOD;
    fixture.node("OUT_OF_MEMORY");
    assert_eq!(fixture.session.handover(), None);
}

#[test]
fn an_expired_reservation_is_forgotten_but_not_for_a_report_that_may_precede_it() {
    let mut fixture = Fixture::new();
    fixture.node("HEARTBEAT 1 0 false -");
    fixture.reserve(REMOTE_JOB);
    fixture.node("HEARTBEAT 2 0 false -|HEARTBEAT 3 0 true -");
    assert!(fixture.session.is_working());
    fixture.node("HEARTBEAT 5 0 false -");
    assert!(!fixture.session.is_working());
}

#[test]
fn a_node_that_waits_for_bytes_that_were_sent_long_ago_is_left() {
    // The node has read the command, is not reading, or has not received it.
    for (read_bytes, step) in [("7", Step::Stay), ("-", Step::Stay), ("0", Step::Switch)] {
        let mut fixture = Fixture::new();
        fixture.client("stats");
        for _ in 0..4 {
            fixture.now += Duration::from_secs(1);
            fixture.node(&format!("HEARTBEAT 1 0 false {read_bytes}"));
        }
        assert_eq!(fixture.step(true), step);
    }
}

#[test]
fn a_job_of_another_group_closes_the_connection_once_the_worker_can_take_it_over() {
    let mut fixture = Fixture::new();
    fixture.reserve(REMOTE_JOB);
    fixture.now += SILENCE_MAX;
    assert_eq!(fixture.step(true), Step::Search);
    fixture.now = fixture.session.deadline(fixture.now);
    assert_eq!(fixture.step(false), Step::Search);
    assert_eq!(
        fixture.step(true),
        Step::Close(Err(Failure::JobOfOtherGroup))
    );
    assert_eq!(fixture.sent(), "trellis-hang-up stopping");
}

#[test]
fn the_size_limit_is_that_of_the_current_node() {
    let mut fixture = Fixture::new();
    fixture.fail_over(Welcome {
        body_bytes_max: 11,
        ..welcome(1, 0)
    });
    assert!(
        fixture
            .client("put 0 0 9 11|eleven long")
            .ends_with("eleven long")
    );
}

#[test]
fn the_commands_of_a_client_that_leaves_during_an_outage_are_dropped() {
    let mut fixture = Fixture::new();
    fixture.session.on_node_lost(fixture.now);
    fixture.client(PUT);
    assert!(!fixture.session.may_be_abandoned());
    fixture.session.on_input_ended();
    assert!(fixture.session.may_be_abandoned());
    fixture.session.abandon();
    assert_eq!(fixture.step(true), Step::Close(Ok(())));
}

#[test]
fn a_repeated_poll_of_several_tubes_waits_only_for_the_reserve() {
    let mut fixture = Fixture::after_one_round();
    assert_eq!(
        fixture.client("watch b|list-tubes-watched|ignore a|reserve"),
        "trellis-answered|watch b|list-tubes-watched|ignore a|trellis-write 1 1 1 0 false|reserve"
    );
    let early = "WATCHING 2|OK 12|---\n- a\n- b\n|WATCHING 1";
    assert_eq!(fixture.received(), early);
    fixture.node(&format!("{early}|RESERVED 1 1|x"));
    assert_eq!(fixture.received(), "RESERVED 1 1|x");
}

#[test]
fn a_new_tube_a_ping_and_a_command_behind_a_write_wait_for_the_node() {
    for commands in ["watch c", "use b", "list-tube-used", "delete 1|watch a"] {
        let mut fixture = Fixture::after_one_round();
        assert!(fixture.client(commands).ends_with(commands));
        assert_eq!(fixture.received(), "", "{commands}");
    }
}

#[test]
fn a_tube_that_may_have_been_removed_waits_for_the_node() {
    let mut fixture = Fixture::after_one_round();
    fixture.wait(REPETITION_WINDOW);
    assert_eq!(fixture.client("watch b"), "watch b");
    assert_eq!(fixture.received(), "");
}

#[test]
fn a_client_with_a_job_gets_the_refusal_of_a_tube_and_stays_connected() {
    let mut fixture = Fixture::after_one_round();
    fixture.reserve(1);
    assert_eq!(fixture.client("watch b"), "watch b");
    fixture.node("OUT_OF_MEMORY");
    assert_eq!(fixture.received(), "OUT_OF_MEMORY");
    assert_eq!(fixture.step(false), Step::Stay);
}

#[test]
fn after_a_refusal_a_change_waits_for_the_node() {
    for refusal in ["OUT_OF_MEMORY", "INTERNAL_ERROR"] {
        let mut fixture = Fixture::after_one_round();
        fixture.client("watch c");
        fixture.node(refusal);
        assert_eq!(fixture.client("watch b"), "watch b");
        assert_eq!(fixture.received(), refusal);
    }
}

#[test]
fn a_move_restores_the_tubes_of_early_replies_and_repeats_no_reply() {
    let mut fixture = Fixture::after_one_round();
    fixture.client("watch b|ignore a|peek 1");
    assert_eq!(fixture.fail_over(welcome(1, 0)), "watch b|ignore default");
    assert_eq!(fixture.node("WATCHING 2|WATCHING 1"), "peek 1");
    fixture.node("NOT_FOUND");
    assert_eq!(fixture.received(), "WATCHING 2|WATCHING 1|NOT_FOUND");
}

#[test]
fn a_wrong_early_reply_closes_the_connection() {
    let mut fixture = Fixture::after_one_round();
    fixture.client("watch b");
    fixture.node("OUT_OF_MEMORY");
    assert_eq!(fixture.client("watch a"), "");
    assert_eq!(fixture.received(), "WATCHING 2");
    assert_eq!(fixture.step(false), Step::Close(Err(Failure::TubeRefused)));
}

#[test]
fn early_replies_stop_if_the_node_does_not_confirm_them() {
    let mut fixture = Fixture::new();
    fixture.client(&["use default"; 2 * UNCONFIRMED_MAX].join("|"));
    assert_eq!(fixture.received().matches("USING").count(), UNCONFIRMED_MAX);
    assert!(!fixture.session.wants_input());
}

#[test]
fn a_connection_is_spare_once_a_node_that_is_not_draining_has_kept_it() {
    for (notices, is_spare) in [("SPARE", true), ("LEAVE|SPARE", false)] {
        let mut fixture = Fixture::new();
        fixture.session.wants_spare = true;
        fixture.session.on_client_bytes(b"use a\r\n", fixture.now);
        fixture.session.on_first_command_sent(fixture.now);
        assert_eq!(fixture.client("quit"), "");
        assert_eq!(fixture.node("USING a"), "trellis-keep|quit");
        assert!(!fixture.session.is_link_spare());
        fixture.node(notices);
        assert_eq!(fixture.step(false), Step::Close(Ok(())));
        assert_eq!(fixture.session.is_link_spare(), is_spare);
    }
}
