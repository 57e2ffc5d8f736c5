//! Moving a tenant: `sharding.md`.

use super::{
    jobs::Jobs,
    machine::{Machine, cluster, two_shards},
    procedure::Procedure,
    with_machines,
};
use crate::compat::examples::assert_contains;

fn put_jobs(machine: &Machine) -> Jobs {
    let mut jobs = Jobs::default();
    jobs.put_each_state(machine, "tenant-a.mail");
    jobs.put_each_state(machine, "tenant-a.bills");
    jobs
}

/// Returns a script that starts the move, and kills it as soon as it announces `step`.
fn killed_at(step: &str) -> String {
    format!(
        "rm -f log && mkfifo log && {{ {} --yes 2>log & }} && grep -q {step} log && kill -9 $! && ! wait $!",
        Procedure::read("relocate").script()
    )
}

fn assert_moved(machine: &Machine, jobs: &Jobs) {
    assert_contains(&machine.run("trellis group list"), "tenant-a*  →  1\n");
    jobs.take_once(machine);
}

mod nightly {
    use super::*;

    #[test]
    fn a_tenant_moves_through_another_shard_after_interruptions() {
        let test = "moving::nightly::a_tenant_moves_through_another_shard_after_interruptions";
        with_machines(test, || {
            let [first, second] = two_shards();
            let jobs = put_jobs(&first);
            let relocate = Procedure::read("relocate");
            let abort = Procedure::read("relocate-abort");
            let plan = second.repeat(Procedure::read("relocate-dry-run").script());
            assert_contains(&plan, "would move 6 jobs");
            jobs.assert_kept(&first);

            println!("# a move that waits for a running job is aborted");
            first.run(
            "trellis queues create tenant-a.busy >&2 && trellis queues send tenant-a.busy 1 >&2 && \
             trellis queues pull tenant-a.busy --timeout 1h >pulled",
        );
            second.run(&killed_at("pausing"));
            assert_contains(&second.run(abort.script()), "aborted");
            second.run_refused(abort.script(), "no move to abort");
            jobs.assert_kept(&first);
            first.run("trellis queues ack tenant-a.busy $(cut -d ' ' -f 1 pulled)");

            println!("# a move that has deleted the jobs can only be finished");
            second.run(&killed_at("reassigning"));
            second.run_refused(abort.script(), "cannot be aborted");
            first.run_refused(relocate.script(), "another move");
            assert_contains(&second.run(relocate.script()), "the move has finished");
            assert_contains(&second.run(relocate.script()), "already finished");
            assert_contains(&first.run(relocate.script()), "already in effect");
            assert_moved(&second, &jobs);
        });
    }

    #[test]
    fn the_copy_of_an_abandoned_move_is_imported_by_hand() {
        let test = "moving::nightly::the_copy_of_an_abandoned_move_is_imported_by_hand";
        with_machines(test, || {
            let [first, second] = two_shards();
            let jobs = put_jobs(&first);
            first.repeat(Procedure::read("relocate-dry-run").script());
            first.run(&killed_at("reassigning"));
            first.repeat("! trellis group list | grep 'being placed'");
            second.lose_disk();
            let [third] = cluster([3]);
            third.trust(&first);
            first.repeat("trellis group replace 1 10.0.0.3:11301 --empty");
            first.run_refused(Procedure::read("relocate").script(), "was replaced");
            first.repeat("trellis queues list --json | jq -e '.silent_groups == null'");
            let steps = Procedure::read("relocate-by-hand")
                .with(
                    "FILE",
                    "/var/backups/move-tenant-a/copy-1-of-shard-0.trellis",
                )
                .with("HOST", &first.host())
                .with("QUEUE", "tenant-a.mail --tube tenant-a.bills");
            // Repeating the import adds nothing.
            for step in ["queues set", "import", "queues set", "import", "resume"] {
                first.run(&steps.command(step));
            }
            let rules = first.run("trellis group list");
            for prefix in ["trellis-hold.", "trellis-move."] {
                let mut words = rules.split_whitespace();
                let rule = words.find(|word| word.starts_with(prefix)).expect("a rule");
                let step = Procedure::read("relocate-by-hand").with("RULE", rule);
                first.run(&step.command("unplace"));
            }
            jobs.take_once(&first);
        });
    }
}

#[test]
fn a_tenant_moves_as_printed() {
    with_machines("moving::a_tenant_moves_as_printed", || {
        let [first, second] = two_shards();
        let jobs = put_jobs(&first);
        first.repeat(Procedure::read("relocate-dry-run").script());
        first.run_confirming(Procedure::read("relocate").script());
        assert_moved(&second, &jobs);
    });
}
