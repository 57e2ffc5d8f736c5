//! Timers and dates in runs with clock faults. Each exemption is tested beside the nearest history
//! that it must not excuse.

use trellis_checker::{
    Invariant::{self, I9, I25, M6},
    history::{
        MILLI, NodeEvent,
        clocks::{ClockEvent, ClockSetup, TimerKind},
    },
};

use crate::fixture::Fixture;

const ALL: &[&str] = &["n1", "n2", "n3"];
const MOST: &[&str] = &["n1", "n2"];
const ONE: &[&str] = &["n1"];
const HOUR_MS: u64 = 3_600_000;
const LIMIT_HOURS: u64 = 24;
const DELAY_MS: u64 = 1_000 * HOUR_MS;

/// A history of three nodes that is written in order of time.
struct History {
    fixture: Fixture,
    now: u64,
    timers_set_at: u64,
}

impl History {
    fn new() -> Self {
        let history = Self {
            fixture: Fixture::new(),
            now: 0,
            timers_set_at: 0,
        };
        let setup = ClockSetup {
            members: ALL.iter().map(|node| (*node).to_owned()).collect(),
            downtime_max_ms: LIMIT_HOURS * HOUR_MS,
            unix_ms: 0,
        };
        history.event(ClockEvent::Began(setup)).start().set_timers()
    }

    fn event(mut self, event: ClockEvent) -> Self {
        self.fixture.clock_event(self.now, event);
        self.now += 1;
        self
    }

    fn run(mut self, ready: &[&str], seconds: u64) -> Self {
        for _ in 0..2 * seconds {
            self.now += 500;
            for node in ALL {
                self.fixture.readiness(node, self.now, ready.contains(node));
            }
        }
        self
    }

    fn on_all_nodes(mut self, event: NodeEvent) -> Self {
        self.now += 1;
        for node in ALL {
            self.fixture.node_event(node, self.now, event);
        }
        self
    }

    fn crash(self) -> Self {
        self.on_all_nodes(NodeEvent::Killed)
    }

    fn start(self) -> Self {
        self.on_all_nodes(NodeEvent::Started).run(ALL, 5)
    }

    fn skip(self, hours: u64) -> Self {
        self.event(ClockEvent::Skipped {
            ms: hours * HOUR_MS,
        })
    }

    fn restart(self, hours: u64) -> Self {
        self.crash().skip(hours).start()
    }

    fn suspend(self, hours: u64) -> Self {
        let from = self.now * MILLI;
        self.skip(hours).event(ClockEvent::Suspended { from })
    }

    fn step(mut self, nodes: &[&str], hours: i64) -> Self {
        for node in nodes {
            self = self.event(ClockEvent::Stepped {
                node: (*node).to_owned(),
                ms: hours * HOUR_MS.cast_signed(),
            });
        }
        self
    }

    /// Replaces the delayed job, and the message that is kept for an hour.
    fn set_timers(mut self) -> Self {
        self.timers_set_at = self.now;
        let from = self.now * MILLI;
        let timer = |id: &str, kind, duration_ms| ClockEvent::TimerSet {
            from,
            id: id.to_owned(),
            kind,
            duration_ms,
        };
        self.event(timer("job", TimerKind::Delay, DELAY_MS))
            .event(timer("message", TimerKind::Retention, HOUR_MS))
    }

    /// Reads a delay that has advanced by `hours` more than the recording clock.
    fn advanced(self, hours: u64) -> Self {
        let event = ClockEvent::DelayRead {
            from: self.now * MILLI,
            id: "job".to_owned(),
            left_ms: DELAY_MS - hours * HOUR_MS - (self.now - self.timers_set_at),
        };
        self.event(event)
    }

    fn ended(self, id: &str) -> Self {
        self.event(ClockEvent::TimerEnded { id: id.to_owned() })
    }

    /// Reads a date on n1 that is `hours` ahead of the recording clock.
    fn date(self, hours: u64) -> Self {
        let event = ClockEvent::DateRead {
            from: self.now * MILLI,
            node: "n1".to_owned(),
            unix_ms: (self.now + hours * HOUR_MS).cast_signed(),
        };
        self.event(event)
    }

    #[track_caller]
    fn assert_valid(self) {
        let verdict = self.fixture.verdict();
        assert!(verdict.findings.is_empty(), "{verdict}");
    }

    #[track_caller]
    fn assert_violates(self, invariant: Invariant) {
        self.fixture.assert_violates(invariant);
    }
}

/// Asserts that the delay may advance by `min` to `max` hours in `history`, and by no less or more.
#[track_caller]
fn assert_advances(min: u64, max: u64, history: impl Fn(History) -> History) {
    let advanced = |hours| history(History::new()).advanced(hours);
    advanced(min).assert_valid();
    advanced(max).assert_valid();
    advanced(max + 1).assert_violates(I9);
    if min > 0 {
        advanced(min - 1).assert_violates(I9);
    }
}

#[test]
fn a_clean_downtime_counts_up_to_the_limit() {
    assert_advances(3, 3, |it| it.restart(3));
    assert_advances(LIMIT_HOURS, LIMIT_HOURS, |it| it.restart(90));
}

#[test]
fn a_timer_that_ends_early_is_detected() {
    History::new().restart(1).ended("message").assert_valid();
    History::new()
        .restart(0)
        .ended("message")
        .assert_violates(M6);
    History::new().restart(1).ended("job").assert_violates(I9);
}

#[test]
fn nothing_earlier_adds_to_a_downtime() {
    assert_advances(1, 1, |it| it.suspend(5).set_timers().restart(1));
    assert_advances(1, 1, |it| it.restart(90).set_timers().restart(1));
    assert_advances(1, 1, |it| {
        it.crash().step(ALL, 5).start().set_timers().restart(1)
    });
}

#[test]
fn a_step_during_a_downtime_is_excused_only_as_far_as_most_clocks_moved() {
    assert_advances(0, 5, |it| it.crash().step(MOST, 5).start());
    assert_advances(0, 5, |it| it.crash().step(MOST, 5).step(ONE, 3).start());
    assert_advances(0, LIMIT_HOURS, |it| it.crash().step(ALL, 90).start());
    assert_advances(0, 0, |it| it.crash().step(ONE, 5).start());
    assert_advances(0, 0, |it| it.crash().step(ALL, -5).start());
}

#[test]
fn a_step_is_excused_only_seconds_before_a_crash() {
    assert_advances(1, 6, |it| it.step(ALL, 5).run(ALL, 1).restart(1));
    assert_advances(1, 1, |it| it.step(ALL, 5).run(ALL, 2).restart(1));
    assert_advances(0, 1, |it| it.step(ALL, 5).run(&[], 2).restart(1));
    assert_advances(0, 0, |it| it.step(ALL, 5).run(ALL, 1));
    assert_advances(1, 1, |it| it.restart(1).step(ALL, 5));
}

#[test]
fn a_step_that_is_undone_before_the_start_excuses_nothing() {
    let stepped = |it: History| it.crash().skip(1).step(ALL, 5);
    assert_advances(1, 1, |it| stepped(it).step(ALL, -5).start());
    assert_advances(1, 3, |it| stepped(it).step(ALL, -3).start());
    assert_advances(0, 6, |it| {
        let started = stepped(it).on_all_nodes(NodeEvent::Started);
        started.step(ALL, -5).run(ALL, 5)
    });
}

#[test]
fn an_unready_node_confirms_a_step_only_if_it_may_measure_too_much() {
    let step_one = |it: History| it.set_timers().run(MOST, 3).step(ONE, 5).restart(1);
    assert_advances(0, 1, step_one);
    assert_advances(0, 6, |it| step_one(it.run(MOST, 3).suspend(9)));
    assert_advances(0, 1, |it| step_one(it.suspend(9).run(ALL, 10)));
    assert_advances(0, 6, |it| {
        step_one(
            it.crash()
                .skip(90)
                .on_all_nodes(NodeEvent::Started)
                .run(MOST, 3),
        )
    });
    assert_advances(0, 3, |it| step_one(it.step(&["n3"], 2)));
    assert_advances(0, 1, |it| it.run(MOST, 3).restart(1));
}

#[test]
fn late_timers_are_excused_only_for_a_suspension_or_an_unclean_downtime() {
    assert_advances(2, 7, |it| it.suspend(5).restart(2));
    assert_advances(0, 2, |it| it.step(ONE, -5).restart(2));
    assert_advances(2, 2, |it| it.step(ALL, -5).run(ALL, 2).restart(2));
    assert_advances(3, 5, |it| it.run(MOST, 3).restart(2).advanced(0).restart(3));
}

#[test]
fn dates_follow_most_clocks_within_seconds() {
    let stepped = |nodes, seconds| History::new().step(nodes, 1).run(ALL, seconds);
    stepped(MOST, 4).date(1).assert_valid();
    stepped(MOST, 2).date(0).assert_valid();
    stepped(MOST, 4).date(0).assert_violates(I25);
    stepped(ONE, 1).date(0).assert_valid();
    stepped(ONE, 1).date(1).assert_violates(I25);
    stepped(ONE, 1).run(MOST, 4).date(1).assert_valid();
    History::new()
        .restart(90)
        .date(LIMIT_HOURS)
        .assert_violates(I25);
}

#[test]
fn a_run_needs_a_date_and_a_clean_downtime_to_pass() {
    let passes = |history: History| history.fixture.verdict().passed();
    assert!(passes(History::new().restart(1).advanced(1).date(1)));
    assert!(!passes(History::new().restart(1).advanced(1)));
    assert!(!passes(History::new().advanced(0).date(0)));
}

#[test]
fn an_unclean_downtime_does_not_excuse_a_timer_that_is_set_back_far() {
    let history = History::new().restart(2).advanced(2).run(MOST, 3);
    history.restart(1).advanced(1).assert_violates(I9);
}
