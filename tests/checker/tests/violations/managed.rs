//! Tests the checks of managed queues. Each invariant is violated, usually next to a similar
//! history that must pass.

use trellis_checker::{
    Invariant::{self, M1, M2, M3, M4, M5, M6, M7, M8, M9, M10},
    check,
    history::{
        FaultStage, Header, NodeEvent, Record, Requirements, SECOND,
        managed::{Counters, Delivery, Event, ManagedLoad},
    },
    workload::scenario::{
        Action::{self, Abandon, Ack, Crash, Fail, Reject, Release, Throttle, Unavailable},
        Consumer, Message, Operation, Outage, Route, Scenario,
    },
};

/// Builds the history of one scenario. Each method that adds events returns an extended copy, so a
/// test can branch from a common prefix.
#[derive(Clone)]
struct ManagedFixture {
    scenario: Scenario,
    /// The records before the scenario begins, and the time at which it does.
    earlier: Vec<Record>,
    began_at: u64,
    records: Vec<Record>,
    now: u64,
    deliveries: usize,
}

/// Returns a scenario with two messages of one key, of which the first has been sent. `change`
/// adjusts its settings.
fn history(change: impl FnOnce(&mut Scenario)) -> ManagedFixture {
    let mut scenario = Scenario {
        queue: "q".to_owned(),
        consumers: vec![Consumer::Lease],
        messages: vec![
            Message {
                key: Some(0),
                ..Message::default()
            };
            2
        ],
        ..Scenario::default()
    };
    change(&mut scenario);
    ManagedFixture {
        scenario,
        earlier: Vec::new(),
        began_at: 1,
        records: Vec::new(),
        now: SECOND,
        deliveries: 0,
    }
    .send(0)
}

impl ManagedFixture {
    fn record(&self, record: impl FnOnce(u64) -> Record) -> Self {
        let mut next = self.clone();
        next.records.push(record(self.now + 1));
        next.now += 2;
        next
    }

    fn event(&self, event: Event) -> Self {
        self.record(|t| Record::Managed {
            t,
            scenario: 0,
            event,
        })
    }

    fn wait(&self, seconds: u64) -> Self {
        Self {
            now: self.now + seconds * SECOND,
            ..self.clone()
        }
    }

    fn send(&self, message: usize) -> Self {
        self.event(Event::Sending { message })
            .event(Event::Sent { message })
    }

    fn receive(&self, message: usize, change: impl FnOnce(&mut Delivery)) -> Self {
        let mut delivery = Delivery {
            consumer: self.scenario.consumers[0],
            from: self.now,
            node: Some("n1".to_owned()),
            id: format!("msg_{message}"),
            body: self.scenario.body(message),
            attempt: None,
            failures: None,
            timeout_s: None,
        };
        change(&mut delivery);
        Self {
            deliveries: self.deliveries + 1,
            ..self.event(Event::Delivered(delivery))
        }
    }

    /// Delivers `message` and performs `action`. The cluster confirms the action unless it is a
    /// timeout, a crash or a webhook's refusal.
    fn work(&self, message: usize, action: Action) -> Self {
        let delivery = self.deliveries;
        let handled = self
            .receive(message, |_| {})
            .event(Event::Handled { delivery, action });
        match action {
            Abandon | Crash | Throttle | Unavailable => handled,
            _ => handled.event(Event::Confirmed { delivery }),
        }
    }

    fn operate(&self, moved: &[(usize, u32)]) -> Self {
        self.event(Event::Operated {
            from: self.now,
            moved: moved.to_vec(),
        })
    }

    fn fault(&self, fault: u32) -> Self {
        self.record(|t| Record::Nemesis {
            t,
            fault,
            what: String::new(),
            nodes: Vec::new(),
            stage: FaultStage::Once,
            effect: true,
        })
    }

    /// Lets the scenario begin only now. Of its records so far, only the faults are kept.
    fn begin_now(&self) -> Self {
        let mut next = self.clone();
        next.earlier = std::mem::take(&mut next.records);
        next.earlier
            .retain(|record| matches!(record, Record::Nemesis { .. }));
        next.began_at = self.now;
        next.send(0)
    }

    fn audit(&self, left: &[usize], change: impl FnOnce(&mut Counters)) -> Self {
        let mut counters = Counters {
            backlog: left.len() as u64,
            ..Counters::default()
        };
        change(&mut counters);
        counters.sent += counters.backlog
            + counters.done
            + counters.dropped
            + counters.expired
            + counters.deleted;
        self.event(Event::Audited {
            counters,
            left: left.to_vec(),
        })
    }

    #[track_caller]
    fn assert_violates(&self, expected: &[Invariant]) {
        let requirements = Requirements {
            acknowledged: 0,
            faults: 0,
            finals: 0,
        };
        let header = Header {
            managed: Some(ManagedLoad {
                concurrency: 1,
                all_faults_known: true,
            }),
            ..Header::for_processes("test", 0, "mixed", requirements)
        };
        let event = Event::Began {
            scenario: Box::new(self.scenario.clone()),
        };
        let mut records = vec![Record::Header(header)];
        records.extend(self.earlier.clone());
        records.push(Record::Managed {
            t: self.began_at,
            scenario: 0,
            event,
        });
        records.extend(self.records.clone());
        let verdict = check(records).expect("a valid history");
        let found: Vec<_> = verdict
            .findings
            .iter()
            .map(|finding| finding.invariant)
            .collect();
        assert!(
            found == expected && verdict.unmet_requirements.is_empty(),
            "{verdict}"
        );
    }

    #[track_caller]
    fn assert_passes(&self) {
        self.assert_violates(&[]);
    }
}

#[test]
fn a_message_is_gone_only_for_a_counted_reason() {
    let sent = history(|_| {});
    sent.audit(&[0], |_| {}).assert_passes();
    sent.audit(&[0], |counters| counters.sent = 1)
        .assert_violates(&[M1]);
    sent.audit(&[], |counters| counters.dropped = 1)
        .assert_violates(&[M1]);
    sent.work(0, Reject)
        .audit(&[], |counters| counters.dropped = 1)
        .assert_passes();
    sent.work(0, Reject)
        .audit(&[], |_| {})
        .assert_violates(&[M1]);
}

#[test]
fn a_purge_spares_later_messages() {
    let purged = history(|fields| fields.operation = Some(Operation::Purge))
        .operate(&[])
        .send(1);
    purged
        .audit(&[1], |fields| fields.deleted = 1)
        .assert_passes();
    purged
        .audit(&[], |fields| fields.deleted = 2)
        .assert_violates(&[M1]);
}

#[test]
fn a_message_is_neither_duplicated_nor_resurrected() {
    let released = history(|_| {}).work(0, Release);
    released.work(0, Ack).assert_passes();
    released.work(0, Ack).work(0, Ack).assert_violates(&[M1]);
    released
        .receive(0, |delivery| delivery.id.push('0'))
        .assert_violates(&[M1]);
}

#[test]
fn an_unseen_delivery_counts_only_if_clients_were_cut_off() {
    let charged = |fault| {
        history(|_| {})
            .fault(fault)
            .receive(0, |delivery| delivery.failures = Some(1))
    };
    charged(1).assert_violates(&[M2]);
    charged(16).assert_passes();
}

#[test]
fn a_lease_whose_node_died_costs_no_retry() {
    let abandoned = history(|_| {}).work(0, Abandon);
    let killed = |t| Record::Node {
        t,
        node: "n1".to_owned(),
        event: NodeEvent::Killed,
    };
    abandoned
        .record(killed)
        .wait(5)
        .audit(&[0], |counters| counters.failed = 1)
        .assert_violates(&[M2]);
    abandoned
        .wait(5)
        .record(killed)
        .audit(&[0], |counters| counters.failed = 1)
        .assert_passes();
}

#[test]
fn operations_complete() {
    let sent = history(|_| {});
    sent.event(Event::Deleted { left: 0 }).assert_passes();
    sent.event(Event::Deleted { left: 1 })
        .assert_violates(&[M3]);
    sent.event(Event::Unexpected {
        response: "refused".to_owned(),
    })
    .assert_violates(&[M3]);
}

#[test]
fn a_failed_message_blocks_its_key_until_it_is_dead() {
    let failed = history(|scenario| (scenario.ordered, scenario.max_retries) = (true, 1))
        .send(1)
        .work(0, Fail);
    failed.work(1, Ack).assert_violates(&[M4]);
    failed.work(0, Fail).work(1, Ack).assert_passes();
}

#[test]
fn a_redriven_message_goes_between_earlier_and_later_ones() {
    let dead = history(|scenario| {
        (scenario.ordered, scenario.operation) = (true, Some(Operation::Redrive))
    })
    .work(0, Reject);
    dead.operate(&[(0, 1)])
        .send(1)
        .work(0, Ack)
        .work(1, Ack)
        .assert_passes();
    dead.operate(&[(0, 1)])
        .send(1)
        .work(1, Ack)
        .assert_violates(&[M4]);
    dead.send(1)
        .operate(&[(0, 1)])
        .work(0, Ack)
        .assert_violates(&[M4]);
}

#[test]
fn a_move_keeps_order_and_delays_and_respects_limits() {
    let sent = history(|scenario| {
        (scenario.ordered, scenario.operation) = (true, Some(Operation::Move));
        scenario
            .messages
            .iter_mut()
            .for_each(|message| message.route = Route::Source);
        scenario.messages[1].delay_s = 4;
    });
    let moved = sent.send(1).operate(&[(0, 0), (1, 0)]);
    moved.work(0, Ack).wait(4).work(1, Ack).assert_passes();
    moved.work(0, Ack).work(1, Ack).assert_violates(&[M4]);
    moved.wait(4).work(1, Ack).assert_violates(&[M4]);
    moved
        .event(Event::Limited {
            allowed: 1,
            found: 2,
        })
        .assert_violates(&[M4]);
}

#[test]
fn an_outage_costs_no_retry_unless_other_deliveries_succeed() {
    let outage = Outage {
        start_ms: 0,
        length_ms: 1_000,
        status: Some(503),
    };
    let down = history(|fields| {
        (fields.consumers, fields.outage) = (vec![Consumer::Webhook], Some(outage))
    })
    .work(0, Unavailable);
    down.audit(&[0], |fields| fields.failed = 1)
        .assert_violates(&[M5]);
    down.send(1)
        .work(1, Ack)
        .audit(&[0], |fields| fields.failed = 1)
        .assert_passes();
}

#[test]
fn a_replaced_consumer_gets_no_new_message() {
    let replace = Operation::Replace(Consumer::OtherWebhook);
    let replaced = history(|scenario| scenario.operation = Some(replace))
        .operate(&[])
        .send(1);
    replaced.work(0, Ack).assert_passes();
    replaced.work(1, Ack).assert_violates(&[M5]);
}

#[test]
fn the_url_and_the_body_of_a_schedule_change_together() {
    let changed = |acknowledged| {
        history(|_| {}).event(Event::UrlChanged {
            change: 1,
            acknowledged,
        })
    };
    let run = |body, url, stored| Event::UrlRun { body, url, stored };
    changed(true).event(run(1, 1, 1)).assert_passes();
    changed(true).event(run(0, 0, 0)).assert_violates(&[M5]);
    for valid in [run(0, 0, 0), run(1, 1, 1), run(0, 1, 1)] {
        changed(false).event(valid).assert_passes();
    }
    for partial in [run(1, 0, 1), run(0, 1, 0)] {
        changed(false).event(partial).assert_violates(&[M5]);
    }
}

#[test]
fn a_daily_schedule_runs_once_and_leaves_no_message_to_its_successor() {
    let ended = |runs, was_inherited| {
        history(|_| {}).event(Event::DailySchedule {
            runs,
            was_inherited,
        })
    };
    ended(1, false).assert_passes();
    ended(2, false).assert_violates(&[M5]);
    ended(1, true).assert_violates(&[M5]);
}

#[test]
fn the_breaker_starves_no_untried_message() {
    let sent = history(|scenario| scenario.consumers = vec![Consumer::Webhook]);
    sent.wait(60).work(0, Ack).assert_passes();
    sent.wait(90).work(0, Ack).assert_violates(&[M5]);
}

#[test]
fn a_webhook_is_retried_only_after_a_delay() {
    let failed = history(|scenario| {
        scenario.consumers = vec![Consumer::Webhook];
        scenario.max_retries = 1;
    })
    .work(0, Fail);
    failed.wait(1).work(0, Ack).assert_passes();
    failed.work(0, Ack).assert_violates(&[M5]);
}

#[test]
fn an_extended_lease_keeps_its_length() {
    let leased = history(|_| {})
        .receive(0, |delivery| delivery.timeout_s = Some(8))
        .wait(4);
    let extended = leased.event(Event::Extended {
        delivery: 0,
        from: leased.now,
    });
    extended.wait(8).work(0, Ack).assert_passes();
    extended.wait(4).work(0, Ack).assert_violates(&[M6]);
}

#[test]
fn a_changed_timeout_reaches_the_backlog() {
    let sent = history(|scenario| scenario.operation = Some(Operation::Settings));
    sent.work(0, Abandon)
        .operate(&[])
        .wait(4)
        .work(0, Ack)
        .assert_passes();
    sent.operate(&[])
        .work(0, Abandon)
        .wait(4)
        .work(0, Ack)
        .assert_violates(&[M6]);
}

#[test]
fn retention_starts_when_a_message_is_due() {
    let delayed = history(|fields| (fields.retention_s, fields.messages[0].delay_s) = (Some(2), 4));
    delayed.work(0, Ack).assert_violates(&[M6]);
    delayed
        .wait(4)
        .audit(&[], |fields| fields.expired = 1)
        .assert_violates(&[M1, M6]);
    delayed
        .wait(6)
        .audit(&[], |fields| fields.expired = 1)
        .assert_passes();
}

#[test]
fn no_message_outlives_its_retention() {
    let sent = history(|fields| fields.retention_s = Some(2));
    sent.wait(1).work(0, Ack).assert_passes();
    sent.wait(60).work(0, Ack).assert_violates(&[M6]);
    sent.fault(47).wait(60).work(0, Ack).assert_passes();
    sent.wait(60)
        .audit(&[], |fields| fields.expired = 1)
        .assert_passes();
    sent.wait(60).audit(&[0], |_| {}).assert_violates(&[M6]);
}

#[test]
fn a_receiver_at_its_capacity_costs_no_attempt() {
    let refused = history(|fields| fields.consumers = vec![Consumer::Webhook]).work(0, Throttle);
    refused.audit(&[0], |_| {}).assert_passes();
    refused
        .audit(&[0], |fields| fields.failed = 1)
        .assert_violates(&[M2]);
}

#[test]
fn a_webhook_gets_the_exact_bytes() {
    let put = history(|fields| {
        (fields.consumers, fields.messages[0].route) = (vec![Consumer::Webhook], Route::Put)
    });
    put.work(0, Ack).assert_passes();
    put.receive(0, |fields| fields.body = fields.body.trim().to_owned())
        .assert_violates(&[M7]);
}

#[test]
fn a_timeout_or_crash_counts_on_a_healthy_cluster() {
    for action in [Abandon, Crash] {
        let failed = history(|_| {}).work(0, action).wait(5);
        failed
            .audit(&[0], |counters| counters.failed = 1)
            .assert_passes();
        failed.audit(&[0], |_| {}).assert_violates(&[M8]);
        failed.fault(1).audit(&[0], |_| {}).assert_passes();
        failed
            .work(0, Ack)
            .audit(&[], |counters| counters.failed = 1)
            .assert_violates(&[M8]);
    }
}

#[test]
fn every_scenario_completes() {
    let end = |t| Record::Liveness {
        t,
        ended: t,
        drained: true,
        left: String::new(),
    };
    history(|_| {})
        .event(Event::Ended)
        .record(end)
        .assert_passes();
    history(|_| {}).record(end).assert_violates(&[M9]);
}

#[test]
fn history_contradicts_no_client_and_has_gaps_only_for_a_reason() {
    let read = |has_gap: bool, is_short, contradicts: bool| Event::HistoryRead {
        attempts: 1,
        gaps: Vec::from_iter(has_gap.then(String::new)),
        is_short,
        contradiction: contradicts.then(String::new),
    };
    let started = history(|_| {});
    started.event(read(false, false, false)).assert_passes();
    started.event(read(true, true, false)).assert_passes();
    started
        .fault(47)
        .event(read(true, false, false))
        .assert_passes();
    started
        .fault(1)
        .event(read(true, false, false))
        .assert_violates(&[M10]);
    started
        .fault(47)
        .event(read(false, true, true))
        .assert_violates(&[M10]);
}

#[test]
fn a_failed_job_is_unresolved_dismissed_or_copied_once_even_on_a_full_disk() {
    // Whether it was retried and dismissed, its dismissals and copies, and whether it is
    // unresolved.
    for (was_retried, was_dismissed, dismissals, copies, is_unresolved, passes) in [
        (false, false, 0, 0, true, true),
        (true, false, 0, 1, false, true),
        (true, true, 0, 1, false, true),
        (true, true, 1, 0, false, true),
        (false, false, 0, 0, false, false),
        (true, false, 0, 0, false, false),
        (true, false, 0, 2, false, false),
        (true, false, 0, 1, true, false),
        (true, true, 1, 1, false, false),
        (false, true, 0, 1, false, false),
    ] {
        let job = trellis_checker::history::managed::FailedJob {
            id: String::new(),
            was_retried,
            was_dismissed,
            dismissals,
            copies,
            is_unresolved,
        };
        let audit = |is_atomic| {
            let jobs = vec![job.clone()];
            let event = Event::FailedJobsAudited { jobs, is_atomic };
            history(|_| {}).fault(30).event(event)
        };
        if passes {
            audit(true).assert_passes();
        } else {
            audit(true).assert_violates(&[M10]);
        }
        if copies == 2 {
            audit(false).assert_violates(&[M10]);
        }
    }
}

#[test]
fn a_full_disk_excuses_only_the_gaps_in_history_that_it_can_have_caused() {
    let gap = || Event::HistoryRead {
        attempts: 1,
        gaps: vec![String::new()],
        is_short: false,
        contradiction: None,
    };
    let started = history(|_| {});
    let full = started.fault(30);
    full.event(gap()).assert_passes();
    full.wait(15).begin_now().event(gap()).assert_passes();
    let later = full.wait(25).begin_now();
    later.event(gap()).assert_violates(&[M10]);
    started.event(gap()).fault(30).assert_violates(&[M10]);
    // The install of a snapshot alone is no reason.
    started.fault(45).event(gap()).assert_violates(&[M10]);
}

#[test]
fn a_long_lease_reaches_one_client() {
    let sent = history(|_| {});
    let again = Event::LongLease {
        attempt: 2,
        earlier_poll: Some(sent.now),
    };
    sent.event(again.clone()).assert_violates(&[M6]);
    sent.fault(1).event(again.clone()).assert_violates(&[M6]);
    sent.fault(47).event(again).assert_passes();
}

#[test]
fn an_unreceived_lease_stays_only_if_a_fault_can_have_lost_its_response() {
    let polled = history(|_| {}).wait(2);
    let stranded = |sent_at| Event::Stranded {
        node: "n1".to_owned(),
        polled_at: SECOND,
        sent_at,
    };
    let kill = |node: &str| {
        polled.fault(1).record(|t| Record::Node {
            t,
            node: node.to_owned(),
            event: NodeEvent::Killed,
        })
    };
    let (before, after) = (stranded(polled.now), stranded(polled.now + SECOND));
    polled.wait(20).event(after.clone()).assert_violates(&[M9]);
    kill("n1").wait(20).event(before.clone()).assert_passes();
    kill("n2").wait(20).event(before).assert_violates(&[M9]);
    kill("n1").wait(20).event(after).assert_violates(&[M9]);
}
