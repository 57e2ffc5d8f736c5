//! Removing, restoring and giving up shards: `sharding.md`.

use super::{
    jobs::Jobs,
    machine::{Machine, cluster, two_shards},
    procedure::Procedure,
    with_machines,
};
use crate::compat::examples::assert_contains;

/// Imports the only backup in a directory of `machine`, as "Restore one queue" does.
fn import(machine: &Machine, directory: &str, flags: &str) {
    let target = format!("--to {} --api 127.0.0.1:11303", machine.address());
    machine.run(&format!(
        "trellis import --backup {directory}/*.trellis {target} --progress $(mktemp) {flags}"
    ));
}

#[test]
fn only_an_empty_shard_is_removed() {
    with_machines("shards::only_an_empty_shard_is_removed", || {
        let [first, second] = two_shards();
        let mut jobs = Jobs::default();
        jobs.put_each_state(&first, "b");
        let steps = |shard| {
            Procedure::read("remove-a-shard")
                .with("PATTERN", "'b*'")
                .with("N", shard)
        };
        let unplace = steps("1").command("unplace");
        let remove = steps("1").command("group remove");
        first.run_refused(&unplace, "jobs");
        first.run_refused(&remove, "shard 1");
        second.run_refused(&remove, "shard 1");
        second.run_refused(&steps("0").command("group remove"), "shard 0");
        jobs.take_once(&first);

        let mut jobs = Jobs::default();
        first.run(&unplace);
        jobs.put_each_state(&second, "b");
        first.run(&remove);
        first.run_refused(&remove, "shard 1");
        second.stop();
        jobs.take_once(&first);
    });
}

#[test]
fn stranded_jobs_and_their_successors_stay_reachable() {
    let test = "shards::stranded_jobs_and_their_successors_stay_reachable";
    with_machines(test, || {
        println!("# a queue is reassigned after a backup, from which its shard is then restored");
        let [first, second] = two_shards();
        first.run("trellis tubes place mail --group 1 && trellis queues create mail");
        let mut stranded = Jobs::default();
        stranded.put_each_state(&first, "mail");
        second.run("trellis backup save jobs.trellis --own-group && chown trellis jobs.trellis");
        first.run("trellis queues delete mail --yes");
        first.repeat("trellis tubes place mail --group 0");
        let mut current = Jobs::default();
        current.put_many(&first, "mail", 2);
        second.lose_disk();
        let restore = Procedure::read("restore-a-cluster").command("trellis restore");
        second.run_refused(&format!("{restore} --group 0"), "shard 1");
        second.run(&format!("{restore} --group 1"));
        second.start();
        second.wait_until_ready();
        let steps = Procedure::read("restore-shards")
            .with("N", "1")
            .with("HOST", &second.host());
        assert_contains(&first.run(&steps.command("group replace")), "mail");

        let steps = Procedure::read("stranded-jobs")
            .with("TUBE", "mail")
            .with("N", "1");
        let clear = steps.command("tubes clear");
        first.run(&steps.command("backup save"));
        let placed = second.repeat(&steps.command("tubes place"));
        let place_back = placed.split('`').find(|code| code.contains("tubes place"));
        let place_back = place_back.expect("the command that assigns the tube back");
        stranded.assert_kept(&first);
        first.run_confirming(&clear);
        first.run_confirming(&steps.command("queues delete"));
        println!("# an interruption before the last step leaves the current jobs in their shard");
        current.assert_kept(&second);
        first.repeat(place_back);
        current.assert_kept(&second);

        println!("# a repetition deletes the current jobs, which the backup of step 1 returns");
        first.run_refused(&steps.command("backup save"), "exists");
        first.run_refused(&steps.command("tubes place"), "as stranded");
        first.run_confirming(&clear);
        import(&first, "stranded/group-0", "--tube mail");
        current.take_once(&second);
        import(&first, "stranded/group-1", "--tube mail");
        stranded.take_once(&second);
    });
}

#[test]
fn a_lost_shard_is_given_up_but_no_running_one() {
    with_machines(
        "shards::a_lost_shard_is_given_up_but_no_running_one",
        || {
            let [first, second] = two_shards();
            let mut jobs = Jobs::default();
            jobs.put_each_state(&first, "a");
            jobs.put_each_state(&first, "b");
            first.run("mkdir backups && trellis backup save backups --all-groups");
            let [third] = cluster([3]);
            let trust = Procedure::read("give-up-a-shard").with("SHARD0", &first.host());
            third.run(&trust.command("member trust"));
            let replace = |shard| {
                let steps = Procedure::read("give-up-a-shard").with("HOST", &third.host());
                steps.with("N", shard).command("group replace")
            };
            first.run_refused(&replace("1"), "shard 1");
            second.lose_disk();
            first.run_refused(&replace("0"), "shard 0");
            first.run(&replace("1"));
            import(&first, "backups/group-1", "");
            first.run(&replace("1"));
            jobs.take_once(&third);
        },
    );
}

#[test]
fn the_other_shards_outlive_shard_0() {
    with_machines("shards::the_other_shards_outlive_shard_0", || {
        let [first, second] = two_shards();
        let mut jobs = Jobs::default();
        jobs.put_each_state(&first, "b");
        first.lose_disk();
        let [third] = cluster([3]);
        let steps = Procedure::read("give-up-shard-0").with("FILE", "jobs.trellis");
        let steps = steps.with("HOST", &third.host());
        second.run(&steps.command("backup save"));
        second.run(&steps.command("trellis import"));
        jobs.take_once(&third);
    });
}
