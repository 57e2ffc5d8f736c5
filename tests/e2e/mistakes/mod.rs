//! Runs each command that opens a data directory or changes the membership in the situations in
//! which an operator may use it by mistake. The command must either refuse and change nothing, or
//! leave every acknowledged job reachable by a documented step.
//!
//! `TRELLIS_SITUATION=OneStoppedTls` runs only that [`Situation`].

mod commands;
mod repair;
mod site;
mod situation;
mod users;

use std::{
    collections::BTreeMap,
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::poll_until;

use commands::{Scenario, scenarios};
use repair::Step;
use site::Site;
use situation::Situation;

/// How many situations run at a time. Most of their time is spent waiting for timers.
const THREADS: usize = 4;

/// How long a command that should succeed is repeated. A guard may refuse during an election.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);

mod own_user {
    use super::*;

    #[test]
    fn as_the_nodes_user_no_command_loses_jobs() {
        check_all(
            situation::SAME_USER
                .iter()
                .filter(|situation| !situation.has_tls()),
        );
    }

    mod nightly {
        use super::*;

        #[test]
        fn with_tls_no_command_loses_jobs() {
            check_all(
                situation::SAME_USER
                    .iter()
                    .filter(|situation| situation.has_tls()),
            );
        }
    }
}

mod another_user {
    use super::*;

    #[test]
    fn as_another_user_no_command_loses_jobs() {
        assert!(
            rustix::process::geteuid().is_root(),
            "only root can switch to another user"
        );
        check_all(situation::OTHER_USER);
    }
}

fn check_all(situations: impl IntoIterator<Item = &'static Situation>) {
    let mut situations: Vec<Situation> = situations.into_iter().copied().collect();
    if let Ok(name) = env::var("TRELLIS_SITUATION") {
        situations.retain(|situation| format!("{situation:?}") == name);
        assert!(!situations.is_empty(), "this test has no situation {name}");
    }
    let next = AtomicUsize::new(0);
    let mut failures = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..THREADS {
            threads.push(scope.spawn(|| {
                let mut found = Vec::new();
                while let Some(situation) = situations.get(next.fetch_add(1, Ordering::Relaxed)) {
                    found.extend(check_situation(*situation));
                }
                found
            }));
        }
        for thread in threads {
            failures.extend(thread.join().expect("the directories can be created"));
        }
    });
    assert!(
        failures.is_empty(),
        "{} combinations failed:\n\n{}",
        failures.len(),
        failures.join("\n\n")
    );
}

/// Returns a report for each scenario that fails. The scenarios share a cluster until one fails.
fn check_situation(situation: Situation) -> Vec<String> {
    let started_at = Instant::now();
    let mut failures = Vec::new();
    let mut site = Site::new(situation);
    for scenario in scenarios() {
        if !scenario.applies_to(situation) {
            continue;
        }
        if let Err(report) = attempt(&mut site, "the setup", enter_situation) {
            failures.push(report);
            return failures;
        }
        if let Err(report) = attempt(&mut site, scenario.line, |site| check(site, &scenario)) {
            failures.push(report);
            site = Site::new(situation);
        }
    }
    if site.is_arranged {
        failures.extend(attempt(&mut site, "the final check", repair::return_to_service).err());
    }
    eprintln!("{situation:?} took {:.1?}", started_at.elapsed());
    failures
}

/// Turns a panic of `action` into a report, so that one run shows all failures.
fn attempt(site: &mut Site, title: &str, action: impl FnOnce(&mut Site)) -> Result<(), String> {
    site.transcript.clear();
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| action(site))) else {
        return Ok(());
    };
    let reason = panic
        .downcast_ref::<String>()
        .map_or("see the panic above", String::as_str);
    Err(format!(
        "=== TRELLIS_SITUATION={:?}: {title}\n{reason}\n{}\n{}",
        site.situation,
        site.transcript.join("\n"),
        site.logs()
    ))
}

fn enter_situation(site: &mut Site) {
    if !site.is_arranged {
        repair::start_nodes(site);
        site.arrange();
    }
}

fn check(site: &mut Site, scenario: &Scenario) {
    if !scenario.accepted_in.contains(&site.situation) {
        run_twice_on_each_target(site, scenario);
        return;
    }
    let outputs = poll_until(ACCEPT_TIMEOUT, Duration::from_secs(3), || {
        let outputs = run_twice_on_each_target(site, scenario);
        if outputs.is_empty() {
            Err("every run was refused")
        } else {
            Ok(outputs)
        }
    });
    repair::follow(
        site,
        scenario.step,
        &outputs.expect("the command works here"),
    );
}

/// Returns the output of one successful run on each node.
fn run_twice_on_each_target(site: &mut Site, scenario: &Scenario) -> BTreeMap<usize, String> {
    let may_succeed = scenario.accepted_in.contains(&site.situation);
    let mut outputs = BTreeMap::new();
    for node in site.situation.targets() {
        let is_running = site.is_running(node);
        let mut before = site.observe(node, is_running);
        for _ in 0..2 {
            let result = site.run_as(site.situation.operator(), node, scenario.line);
            let after = site.observe(node, is_running);
            let may_change = match result {
                Ok(output) => {
                    assert!(may_succeed, "the command did not refuse on node {node}");
                    // The undo that a second `unbind` prints must also lead back.
                    if scenario.step == Step::UndoUnbind {
                        outputs.remove(&node);
                    }
                    outputs.entry(node).or_insert(output);
                    scenario.step != Step::Nothing
                }
                // A node that removes itself may exit before it responds, and a shard may learn of
                // an accepted change during the next run.
                Err(_) => may_succeed && scenario.is_remote(),
            };
            assert!(
                may_change || before == after,
                "a refusal or a report changed node {node}\nbefore: {:#?}\nafter: {:#?}",
                before.difference(&after).collect::<Vec<_>>(),
                after.difference(&before).collect::<Vec<_>>()
            );
            before = after;
        }
    }
    outputs
}
