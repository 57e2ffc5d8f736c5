//! Backups and restores: `three-machines.md`, `backup.md` and `installation.md`.

use std::fs;

use super::{
    jobs::{Jobs, State},
    machine::{Machine, cluster, two_shards},
    procedure::Procedure,
    with_machines,
};
use crate::compat::examples::assert_contains;

#[test]
fn the_practice_on_three_machines_keeps_real_jobs() {
    with_machines(
        "backups::the_practice_on_three_machines_keeps_real_jobs",
        || {
            let machines = cluster([1, 2, 3]);
            let [first, second, third] = &machines;
            Jobs::default().put(first, "default", State::Ready, "hello");
            first.run("trellis queues create practice");
            let mut jobs = Jobs::default();
            jobs.put_each_state(second, "default");
            first.run(Procedure::read("first-backup").script());

            println!("# a second move neither replaces the old data nor hides data in it");
            let move_aside = Procedure::read("move-the-data-aside");
            third.run(move_aside.without_last_step());
            for machine in &machines {
                machine.run(move_aside.script());
            }
            second.run_refused(move_aside.script(), "No such file");

            let restore = Procedure::read("practice-a-restore");
            first.run(restore.script());
            first.run_refused(restore.script(), "already");
            machines.iter().for_each(Machine::start);
            first.wait_for_voters(3);
            jobs.assert_kept(third);

            println!("# the cleanup deletes only the practice job, even the second time");
            let cleanup = Procedure::read("end-the-practice");
            first.run(cleanup.script());
            first.run_refused(cleanup.script(), "practice");
            third.run_refused(move_aside.script(), "Directory not empty");
            third.start();
            jobs.take_once(third);
        },
    );
}

#[test]
fn the_nightly_backup_covers_a_shard_that_is_added_later() {
    let test = "backups::the_nightly_backup_covers_a_shard_that_is_added_later";
    with_machines(test, || {
        let [first] = cluster([1]);
        let mut jobs = Jobs::default();
        jobs.put_each_state(&first, "a");
        first.run(Procedure::read("first-backup").script());
        first.run(Procedure::read("nightly-backup").script());

        let [second] = cluster([2]);
        let add = Procedure::read("add-a-shard")
            .with("SHARD0", &first.host())
            .with("HOST", &second.host())
            .with("PATTERN", "b");
        second.run(&add.command("member trust"));
        first.run(&add.command("trellis group add"));
        first.repeat(&add.command("tubes place"));
        jobs.put_each_state(&first, "b");
        run_cron_job(&first);

        println!("# both shards are lost");
        second.fetch(&first, "/var/backups/trellis", "/srv/jobs.trellis");
        first.fetch(&first, "/var/backups/trellis", "/srv/jobs.trellis");
        let restore = Procedure::read("restore-a-cluster").command("trellis restore");
        for (shard, machine) in [&first, &second].into_iter().enumerate() {
            machine.lose_disk();
            machine.run_refused(&restore, "--group");
            let steps = Procedure::read("restore-shards").with("N", &shard.to_string());
            machine.run(&format!("{restore} {}", steps.command("--group")));
        }
        for machine in [&first, &second] {
            machine.start();
            machine.wait_until_ready();
        }
        let steps = |shard, machine: &Machine| {
            Procedure::read("restore-shards")
                .with("N", shard)
                .with("HOST", &machine.host())
        };
        for _ in 0..2 {
            first.run(&steps("1", &second).command("group replace"));
            second.run(&steps("0", &first).command("group replace"));
        }
        first.repeat(&steps("0", &first).command("outgoing resume"));
        jobs.take_once(&second);
    });
}

/// Runs the command of `/etc/cron.d/trellis-backup` as its user.
fn run_cron_job(machine: &Machine) {
    let line = fs::read_to_string(machine.path("/etc/cron.d/trellis-backup")).expect("a file");
    let job = line.splitn(6, ' ').last().expect("a user and a command");
    // The machines share `/usr/bin` with the host, so their programs are elsewhere.
    let job = job.replace("/usr/bin/", "/run/bin/");
    // An earlier backup of the same second would have the same name.
    machine.repeat(&format!("sudo -u {job}"));
}

mod nightly {
    use super::*;

    #[test]
    fn a_backup_can_be_tested_and_restored() {
        with_machines(
            "backups::nightly::a_backup_can_be_tested_and_restored",
            || {
                let [machine] = cluster([1]);
                let mut jobs = Jobs::default();
                jobs.put_each_state(&machine, "mail");
                machine.run("mkdir /var/backups/trellis");
                let save = Procedure::read("take-a-backup");
                machine.run(save.script());
                machine.run(
                    "trellis backup verify /var/backups/trellis && trellis backup verify jobs.age",
                );
                machine.run_refused(save.script(), "exists");
                let unreachable = save.script().replace("save -", "save --addr 127.0.0.1:9 -");
                let encrypt = unreachable.lines().last().expect("a command");
                machine.run_refused(encrypt, "127.0.0.1:9");
                machine.run("trellis backup verify jobs.age");

                println!("# a test cluster beside the original");
                let drill = Procedure::read("test-a-restore");
                let mut local = machine
                    .command(drill.script())
                    .spawn()
                    .expect("nsenter runs");
                let listed = machine.repeat("trellis tubes stats mail --api 127.0.0.1:12303");
                assert_contains(&listed, "ready 1, ");
                machine.run(&format!("kill {}", local.id()));
                local.wait().expect("the test cluster stops");
                jobs.assert_kept(&machine);

                println!("# the restore is refused until the old data has been moved aside");
                let restore = Procedure::read("restore-a-cluster").command("trellis restore");
                machine.run("chown trellis jobs.trellis");
                machine.stop();
                machine.run_refused(&restore, "already");
                machine.run("mv /var/lib/trellis/node /var/lib/trellis/node.old");
                machine.run(&restore);
                machine.start();
                jobs.assert_kept(&machine);
                jobs.take_once(&machine);
            },
        );
    }

    #[test]
    fn one_queue_is_restored_with_its_settings() {
        with_machines(
            "backups::nightly::one_queue_is_restored_with_its_settings",
            || {
                let [first, second] = two_shards();
                first.run(
            "trellis queues create ledger --dead-letter-queue dead-letters --create-dead-letter-queue",
        );
                let mut jobs = Jobs::default();
                jobs.put(&first, "ledger", State::Ready, "entry");
                jobs.put_each_state(&first, "dead-letters");
                jobs.put_each_state(&first, "other");
                for machine in [&first, &second] {
                    machine.run("trellis backup save jobs.trellis --own-group");
                }
                first.run(
                    "trellis queues delete ledger --yes && trellis queues delete dead-letters --yes",
                );

                let restore = Procedure::read("restore-one-queue");
                second.run_refused(restore.script(), "ledger");
                first.run(restore.script());
                first.run(restore.script());
                let queue = first.run("curl -s 127.0.0.1:11303/v1/queues/ledger");
                assert_contains(&queue, r#""dead_letter_queue":"dead-letters""#);
                jobs.take_once(&second);
            },
        );
    }

    #[test]
    fn a_survivor_recovers_the_cluster() {
        with_machines("backups::nightly::a_survivor_recovers_the_cluster", || {
            let machines = cluster([1, 2, 3]);
            let [survivor, second, third] = &machines;
            let mut jobs = Jobs::default();
            jobs.put_each_state(survivor, "mail");
            second.lose_disk();
            third.lose_disk();
            // An empty node that has run before the recovery must be rebuilt afterwards, as step 6
            // of the procedure `recover-from-a-survivor` in `backup.md` says.
            second.start();
            survivor.stop();

            recover(survivor);
            second.stop();
            second.run(&Procedure::read("recover-from-a-survivor").command("trellis rebuild"));
            second.start();
            third.start();
            third.wait_for_voters(3);
            jobs.assert_kept(third);
            jobs.take_once(second);
        });
    }

    #[test]
    fn an_interrupted_restore_with_compose_can_be_repeated() {
        let test = "backups::nightly::an_interrupted_restore_with_compose_can_be_repeated";
        with_machines(test, || {
            let [machine] = cluster([1]);
            let mut jobs = Jobs::default();
            jobs.put_each_state(&machine, "mail");
            let save = Procedure::read("compose-backup");
            let restore = Procedure::read("compose-restore");

            println!("# without a valid backup, the volumes stay");
            machine.run_refused(restore.script(), "No such file");
            machine.stop();
            machine.run_refused(save.script(), "");
            machine.run_refused(restore.script(), "incomplete");
            machine.run("rm jobs.trellis");
            machine.start();
            jobs.assert_kept(&machine);

            println!("# an empty cluster does not replace the backup");
            machine.run(save.script());
            assert_contains(&machine.run("stat -c %a jobs.trellis"), "600");
            machine.lose_disk();
            machine.start();
            machine.wait_until_ready();
            machine.run_refused(save.script(), "cannot overwrite");

            machine.run(restore.without_last_step());
            machine.run(restore.script());
            machine.run(restore.script());
            jobs.take_once(&machine);
        });
    }
}

/// Makes the stopped node of `machine` the first node of a new cluster, and starts it.
pub(super) fn recover(machine: &Machine) {
    recover_with(machine, "");
}

/// Like [`recover`], and adds `flags` to both commands.
pub(super) fn recover_with(machine: &Machine, flags: &str) {
    let commands = Procedure::read("recover-commands").with("recover", &format!("recover {flags}"));
    let report = machine.run(commands.without_last_step());
    let (_, rest) = report.rsplit_once("--give-up ").expect("the next command");
    let cluster: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
    let commands = commands.with("CLUSTER", &cluster);
    machine.run(commands.script());
    machine.run_refused(commands.script(), &cluster);
    machine.start();
    machine.wait_until_ready();
}
