//! Rebuilds and salvages: `troubleshooting.md`.

use std::{fs, os::unix::fs::FileExt as _};

use rand::{RngExt as _, SeedableRng as _, distr::Alphanumeric, rngs::StdRng};
use trellis_types::JobId;

use super::{
    backups::{recover, recover_with},
    jobs::{Jobs, State},
    machine::{Machine, cluster},
    procedure::Procedure,
    with_machines,
};
use crate::compat::examples::assert_contains;

/// Returns a body that has a block of its own and does not compress, so that it can be found.
fn random_body(seed: u64) -> String {
    let characters = StdRng::seed_from_u64(seed).sample_iter(Alphanumeric);
    characters.take(20_000).map(char::from).collect()
}

/// Stops the node, and changes a byte of `body` in its state and its snapshot.
fn stop_and_damage(machine: &Machine, body: &str) {
    machine.stop();
    let sample = &body[10_000..10_032];
    let directories = "/var/lib/trellis/node/{state,snapshots}";
    for path in machine
        .run(&format!("grep -rlF {sample} {directories}"))
        .lines()
    {
        let content = fs::read(machine.path(path)).expect("a file");
        // Files can be hard links, so an earlier path may have had the same content.
        if let Some(offset) = content
            .windows(32)
            .position(|bytes| bytes == sample.as_bytes())
        {
            let file = fs::File::options().write(true).open(machine.path(path));
            file.expect("a file")
                .write_all_at(b"!", offset as u64)
                .expect("a write");
        }
    }
}

#[test]
fn a_rebuild_is_undone_and_repeated() {
    with_machines("damage::a_rebuild_is_undone_and_repeated", || {
        let [first, second, third] = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        jobs.put_each_state(&first, "mail");
        let steps = Procedure::read("rebuild-a-node");
        let rebuild = steps.command("--data-dir");
        third.stop();
        third.run(&rebuild);
        println!("# a second rebuild at the same time would leave one copy");
        second.stop();
        second.run_refused(&rebuild, "--force");
        second.start();

        let time = third.run("ls /var/lib/trellis/node/evidence");
        let undo = Procedure::read("undo-a-rebuild").with("TIME", time.trim());
        assert_eq!(third.run(undo.script()), "");
        assert_eq!(third.run(undo.script()), "not undone\n");
        third.start();
        third.wait_for_voters(3);
        jobs.assert_kept(&third);

        println!("# a running node rebuilds itself, but only if it is damaged");
        let rebuild = steps.command("trellis rebuild");
        third.run_refused(&rebuild, "quarantined");
        let job = jobs.put(&third, "mail", State::Ready, &random_body(1));
        third.run("trellis snapshot");
        stop_and_damage(&third, &random_body(1));
        third.start();
        third.wait_until_ready();
        third.run(&format!(
            r"printf 'peek {job}\r\nquit\r\n' | nc 10.0.0.3 11300"
        ));
        third.repeat("! systemctl is-active trellis");
        third.start();
        third.run(&rebuild);
        third.wait_for_voters(3);
        jobs.take_once(&third);
    });
}

#[test]
fn nodes_that_are_all_damaged_are_salvaged() {
    with_machines("damage::nodes_that_are_all_damaged_are_salvaged", || {
        let machines = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        let bodies = [1, 2, 3].map(random_body);
        for body in &bodies {
            jobs.put(&machines[0], "mail", State::Ready, body);
        }
        for machine in &machines {
            jobs.assert_kept(machine);
            machine.run("trellis snapshot");
        }
        for (machine, body) in machines.iter().zip(&bodies) {
            stop_and_damage(machine, body);
        }

        let salvage = Procedure::read("salvage-a-node");
        for (index, machine) in machines.iter().enumerate() {
            println!("# without the copies, the salvage changes nothing");
            machine.run_refused(salvage.script(), "/mnt/node-2");
            for (offset, target) in [(1, "/mnt/node-2"), (2, "/mnt/node-3")] {
                machine.fetch(
                    &machines[(index + offset) % 3],
                    "/var/lib/trellis/node",
                    target,
                );
            }
            assert_contains(&machine.run(salvage.script()), "other copies: 1");
            assert_contains(&machine.run(salvage.script()), "other copies: 0");
        }
        machines.iter().for_each(Machine::start);
        machines
            .iter()
            .for_each(|machine| jobs.assert_kept(machine));
    });
}

#[test]
fn only_a_job_without_an_intact_copy_is_discarded() {
    with_machines(
        "damage::only_a_job_without_an_intact_copy_is_discarded",
        || {
            let [machine] = cluster([1]);
            let mut jobs = Jobs::default();
            let intact = jobs.put(&machine, "mail", State::Ready, &random_body(1));
            let lost = Jobs::default().put(&machine, "mail", State::Ready, &random_body(2));
            machine.run("trellis snapshot");
            stop_and_damage(&machine, &random_body(2));

            // The page tells a single node to omit `--bodies-from`.
            let salvage = Procedure::read("salvage-a-node");
            let (salvage, _) = salvage
                .script()
                .split_once(" --bodies-from")
                .expect("the flag");
            let steps = |job: JobId| Procedure::read("discard-a-job").with("ID", &job.to_string());
            let discard = |job| format!("{salvage} {}", steps(job).command("--discard"));
            machine.run_refused(salvage, &format!("job {lost}"));
            machine.run_refused(&discard(intact), &format!("job {lost}"));
            machine.run(&discard(lost));
            machine.run(&discard(lost));
            machine.start();
            machine.wait_until_ready();
            let delete = steps(lost).command("delete");
            let reply = machine.run(&format!(
                r"printf '{delete}\r\nquit\r\n' | nc 10.0.0.1 11300"
            ));
            assert_contains(&reply, "DELETED");
            jobs.take_once(&machine);
        },
    );
}

#[test]
fn lost_entries_are_merged_with_newer_jobs() {
    with_machines("damage::lost_entries_are_merged_with_newer_jobs", || {
        println!("# two nodes acknowledge jobs, and one of them loses them");
        let [intact, second, third] = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        third.stop();
        second.stop();
        second.run("cp -a /var/lib/trellis/node earlier");
        second.start();
        intact.wait_until_ready();
        jobs.put_many(&intact, "mail", 5);
        let term = |machine: &Machine| machine.status("term").as_u64().expect("a term");
        let old_term = term(&intact);
        second.lose_disk();
        intact.stop();
        second.run("cp -a earlier /var/lib/trellis/node");
        second.start();
        third.start();
        second.wait_until_ready();
        // The copy also lacks the node's vote, so both sides could have entries of the same term.
        while term(&second) <= old_term {
            second.repeat("trellis member transfer-leader");
        }
        jobs.put_each_state(&second, "mail");
        // The node may exit before it has opened its ports.
        let _ = intact.try_run("systemctl start trellis");
        intact.repeat("grep 'lost committed entries' /var/lib/trellis/node/quarantine");

        let steps = Procedure::read("lost-committed-entries").with("HOST", &second.host());
        second.run(&steps.command("backup save"));
        for machine in [&intact, &second, &third] {
            machine.stop();
        }
        recover(&intact);
        rebuild_after_recovery([&second, &third]);
        second.run_refused(&steps.command("backup save"), "exists");
        second.run(&steps.command("trellis import"));
        second.run(&steps.command("trellis import"));
        second.run(&steps.command("outgoing resume"));
        jobs.take_once(&third);
    });
}

/// The copy lacks the node's vote, so the node can win that term again. Different entries then have
/// equal log IDs, and only the digests show the loss.
#[test]
fn lost_entries_of_a_repeated_term_are_recovered() {
    let test = "damage::lost_entries_of_a_repeated_term_are_recovered";
    with_machines(test, || {
        let [intact, second, third] = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        for machine in [&third, &intact, &second] {
            machine.stop();
        }
        second.run("cp -a /var/lib/trellis/node earlier");
        let first_term = elect(&second, &intact);
        jobs.put_many(&intact, "mail", 2);
        second.lose_disk();
        intact.stop();
        second.run("cp -a earlier /var/lib/trellis/node");
        assert_eq!(elect(&second, &third), first_term);
        jobs.put_many(&second, "mail", 5);
        intact.start();
        intact.repeat("grep 'differs from' /var/lib/trellis/node/quarantine");

        let steps = Procedure::read("lost-committed-entries").with("HOST", &second.host());
        second.run(&steps.command("backup save"));
        for machine in [&intact, &second, &third] {
            machine.stop();
        }
        recover_with(&intact, "--force");
        rebuild_after_recovery([&second, &third]);
        second.run(&steps.command("trellis import"));
        jobs.take_at_least_once(&third);
    });
}

/// Starts both nodes so that `leader` wins the next election, and returns the term.
fn elect(leader: &Machine, follower: &Machine) -> serde_json::Value {
    leader.start();
    let never = "TRELLIS_ELECTION_MIN_MS=50000 TRELLIS_ELECTION_MAX_MS=60000";
    follower.run(&format!(
        "{never} TRELLIS_NODE_LEASE_MS=200000 systemctl start trellis"
    ));
    follower.wait_until_ready();
    leader.status("term")
}

fn rebuild_after_recovery(machines: [&Machine; 2]) {
    let rebuild = Procedure::read("recover-from-a-survivor").command("trellis rebuild");
    for machine in machines {
        machine.repeat(&rebuild);
        machine.start();
    }
    machines[0].wait_for_voters(3);
}
