//! Retrying dead letters and failed jobs, and deleting a running one: `failed-jobs.md` and
//! `alerts.md`. Finding queues that drop: `upgrades.md`.

use std::fs;

use trellis_testkit::Client;
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    jobs::{Jobs, State},
    machine::{Machine, two_shards},
    procedure::Procedure,
    with_machines,
};
use crate::compat::examples::assert_contains;

/// The job that the guide shows by its UUID.
const CHARGE: &str =
    r#"{"uuid":"44c9859e-f204-4c13-94c4-af02f2003ec8","displayName":"App\\Jobs\\ChargeCard"}"#;

/// Returns the counts of a tube, as in `ready 1, delayed 0, …`.
fn counts(machine: &Machine, tube: &str) -> String {
    machine.run(&format!("trellis tubes stats {tube}"))
}

/// Runs a job as a framework does that gives up on it: it reports the error, and deletes the job.
fn fail(machine: &Machine, body: &str, error: &str) -> JobId {
    let tube = TubeName::parse(b"mail").expect("a valid name");
    let mut client = Client::for_tube(machine.address(), &tube).expect("a client");
    let job = client.put(body, 0).expect("a put");
    client.request(&Request::ReserveJob(job)).expect("a reply");
    let url = format!("127.0.0.1:11303/v1/queues/mail/messages/{job}/report");
    machine.run(&format!(
        r#"curl -fsS {url} --json '{{"error": "{error}"}}'"#
    ));
    client
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("a deletion");
    job
}

#[test]
fn retries_affect_only_the_selected_jobs() {
    with_machines("retries::retries_affect_only_the_selected_jobs", || {
        // All commands go through the shard that does not own the jobs.
        let [owner, other] = two_shards();
        let mut unselected = Jobs::default();

        println!("# by name");
        Jobs::default().put(&owner, "mail", State::Buried, CHARGE);
        unselected.put(
            &owner,
            "mail",
            State::Buried,
            r#"{"displayName":"SendMail"}"#,
        );
        for _ in 0..2 {
            other.run_confirming(Procedure::read("retry-by-name").script());
        }
        let saved = fs::read_to_string(other.path("/srv/dead.json")).expect("a file");
        assert_contains(&saved, "SendMail");
        assert_contains(&counts(&owner, "mail"), "ready 1, ");
        owner.run("trellis tubes clear mail --state ready --yes");

        println!("# by cause");
        owner.run("trellis queues create emails --max-retries 0");
        for error in ["no mail server", "bad address"] {
            owner.run("trellis queues send emails 1");
            let lease = "$(trellis queues pull emails | cut -d ' ' -f 1)";
            owner.run(&format!(
                "trellis queues fail emails {lease} --error '{error}'"
            ));
        }
        for _ in 0..2 {
            other.run_confirming(Procedure::read("retry-by-cause").script());
        }
        assert_contains(&counts(&owner, "emails"), "ready 1, ");
        assert_contains(&counts(&owner, "emails"), "dead 1");

        println!("# failed jobs, of which the guide names number 41");
        owner.run("trellis tubes convert mail --yes");
        fail(&owner, CHARGE, "timeout");
        fail(&owner, r#"{"displayName":"Refund"}"#, "card declined");
        while Jobs::default().put(&owner, "filler", State::Ready, "") < JobId(40) {}
        assert_eq!(
            fail(&owner, r#"{"displayName":"Ship"}"#, "timeout"),
            JobId(41)
        );
        fail(&owner, r#"{"displayName":"Print"}"#, "no paper");
        let procedure = Procedure::read("retry-or-dismiss");
        other.run_confirming(procedure.script());
        for line in procedure.script().lines() {
            if line.contains("retry mail 41") {
                other.run_refused(line, "already retried");
            } else {
                other.run_confirming(line);
            }
        }
        let saved = fs::read_to_string(other.path("/srv/failed.json")).expect("a file");
        assert!(
            saved.contains("Print") && !saved.contains("Refund"),
            "{saved}"
        );
        assert_contains(&counts(&owner, "mail"), "ready 2, ");
        unselected.assert_kept(&owner);
    });
}

#[test]
fn a_running_job_is_deleted_through_either_shard() {
    let test = "retries::a_running_job_is_deleted_through_either_shard";
    with_machines(test, || {
        let machines = two_shards();
        let tube = TubeName::parse(b"mail").expect("a valid name");
        let mut worker = Client::for_tube(machines[0].address(), &tube).expect("a client");
        worker.put("innocent", 0).expect("a put");
        for machine in &machines {
            let job = worker.put("poison", 0).expect("a put");
            worker.request(&Request::ReserveJob(job)).expect("a reply");
            let procedure = Procedure::read("delete-a-running-job")
                .with("QUEUE", "mail")
                .with("ID", &job.to_string());
            assert_contains(&machine.run(procedure.script()), "poison");
            // The repetition changes nothing, and fails because the job no longer exists.
            machine.run(&format!("if ({}); then exit 1; fi", procedure.script()));
            assert_contains(&counts(machine, "mail"), "ready 1, delayed 0, in flight 0");
        }
    });
}

#[test]
fn the_queues_that_drop_are_found_in_all_shards() {
    with_machines(
        "retries::the_queues_that_drop_are_found_in_all_shards",
        || {
            let [first, second] = two_shards();
            first.run("trellis queues create mail --exhausted drop");
            first.run("trellis queues create 'other$1' --exhausted drop");
            first.run("trellis queues create sqs-dead --sqs && trellis queues create sqs --sqs --dead-letter-queue sqs-dead");
            first.run("trellis queues create keeps && trellis tubes put plain job");
            let found = second.run(Procedure::read("find-dropping-queues").script());
            assert_eq!(found.trim(), "mail drops\nother$1 drops\nsqs-dead expires");
        },
    );
}
