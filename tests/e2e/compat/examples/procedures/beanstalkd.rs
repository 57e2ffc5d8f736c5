//! The ways from beanstalkd to Trellis and back: `from-beanstalkd.md` and `laravel.md`.

use super::{
    jobs::{Jobs, State},
    machine::{Machine, cluster, two_shards},
    procedure::Procedure,
    relay::{kill_while_sending, resolve},
    with_machines,
};
use crate::compat::examples::assert_contains;

/// The jobs in each state of a tube whose import is interrupted. Three batches are needed for them.
const MANY_JOBS: usize = 60;

/// The most jobs that an interruption may duplicate, according to the manual.
const BATCH_JOBS: usize = 64;

fn start_beanstalkd() -> Machine {
    let machine = Machine::new(9);
    machine.run("systemctl start beanstalkd");
    machine
}

/// Starts three nodes, and adds their names to `/etc/hosts` on `old`, the beanstalkd machine. The
/// guide's commands can then reach a node as `trellis-0`, for example.
fn three_nodes(old: &Machine) -> [Machine; 3] {
    let nodes = cluster([1, 2, 3]);
    for node in &nodes {
        resolve(old, &node.name(), &node.host());
    }
    nodes
}

#[track_caller]
fn run(machine: &Machine, procedure: &str) -> String {
    machine.run(Procedure::read(procedure).script())
}

/// Runs a dry run, and returns whether each of its imports has nothing left to do.
#[track_caller]
fn has_all_arrived(machine: &Machine, dry_run: &str) -> bool {
    let output = machine.run(dry_run);
    let totals = output.lines();
    let mut totals = totals
        .filter(|line| line.ends_with(" would be imported"))
        .peekable();
    assert!(totals.peek().is_some(), "no total in:\n{output}");
    totals.all(|line| line == "0 jobs would be imported")
}

/// Adds up the counts that the guide's command prints for the server at `host`.
#[track_caller]
fn count_jobs(machine: &Machine, host: &str) -> usize {
    let count = Procedure::read("count-the-jobs")
        .script()
        .replace("trellis-0", host);
    sum_of_counts(&machine.run(&count))
}

fn sum_of_counts(output: &str) -> usize {
    let counts = output.lines().filter_map(|line| line.split_once(": "));
    counts
        .map(|(_, count)| count.parse::<usize>().expect("a count"))
        .sum()
}

#[test]
fn the_way_back_follows_a_short_stop() {
    with_machines("beanstalkd::the_way_back_follows_a_short_stop", || {
        let old = start_beanstalkd();
        let nodes = three_nodes(&old);
        let first = &nodes[0];
        let mut jobs = Jobs::default();
        jobs.put_many(&old, "a", MANY_JOBS);
        jobs.put_each_state(&old, "b");

        run(&old, "prepare-a-short-stop");
        let switch = Procedure::read("move-with-a-short-stop");
        let check = Procedure::read("check-a-short-stop");
        let without_binlog = switch.script().replace("/var/lib/beanstalkd", "/srv");
        old.run_refused(&without_binlog, "binlog");
        old.run("systemctl is-active beanstalkd");
        old.run(switch.without_last_step());
        assert!(!has_all_arrived(&old, check.script()));
        old.run(switch.script());
        old.run(switch.script());
        assert!(has_all_arrived(&old, check.script()));
        old.run("! systemctl is-active beanstalkd");
        old.run_refused("systemctl start beanstalkd", "masked");
        assert_eq!(count_jobs(&old, "127.0.0.1"), jobs.count());
        jobs.take_once(first);

        println!("# the imported jobs are finished, and must not return from the old binlog");
        let mut jobs = Jobs::default();
        jobs.put_each_state(first, "a");
        run(&old, "empty-the-binlog");
        run(&old, "return-the-address");
        jobs.put_each_state(&old, "b");
        let empty = Procedure::read("empty-the-binlog");
        old.run_refused(empty.script(), "beanstalkd.imported");
        for node in &nodes {
            run(node, "refuse-new-jobs");
            node.repeat("trellis status --json | jq -e .puts_refused_here");
            node.run_refused("trellis tubes put a forgotten", "");
        }
        run(first, "save-for-beanstalkd");
        nodes.iter().for_each(Machine::stop);
        old.fetch(first, "/srv/final", "final");
        run(&old, "import-into-beanstalkd");
        jobs.take_once(&old);
    });
}

#[test]
fn the_way_in_survives_an_interruption() {
    with_machines("beanstalkd::the_way_in_survives_an_interruption", || {
        let old = start_beanstalkd();
        let [first, second] = two_shards();
        let mut jobs = Jobs::default();
        jobs.put_many(&old, "a", MANY_JOBS);
        jobs.put_each_state(&old, "b");

        let migrate = Procedure::read("move-without-a-stop");
        let check = Procedure::read("check-without-a-stop");
        kill_while_sending(&old, migrate.script(), "trellis-0", &second);
        assert!(!has_all_arrived(&old, check.script()));
        old.run(migrate.script());
        old.run(migrate.script());
        assert!(has_all_arrived(&old, check.script()));
        assert!(jobs.take_at_least_once(&first) <= BATCH_JOBS);

        println!("# the same step in the production guide");
        let mut jobs = Jobs::default();
        jobs.put_each_state(&old, "b");
        resolve(&first, "old", &old.host());
        let import = Procedure::read("switch-over").command("trellis import");
        first.run(&import);
        first.run(&import);
        jobs.take_once(&second);
    });
}

#[test]
fn the_way_back_survives_an_interruption() {
    with_machines("beanstalkd::the_way_back_survives_an_interruption", || {
        let [first, second] = two_shards();
        let mut jobs = Jobs::default();
        jobs.put_many(&first, "a", MANY_JOBS);
        jobs.put_each_state(&first, "b");
        // A live import would drop the messages of the first queue, and wait for the second.
        first.run("trellis queues set a --max-retries 0 --exhausted drop --yes");
        first.run("trellis queues set b --rate 1/min --yes && trellis queues pause b");
        let old = start_beanstalkd();
        jobs.put_each_state(&old, "a");

        println!("# a backup that lacks a shard fails, and can be repeated through any shard");
        let save = Procedure::read("save-for-beanstalkd");
        first.stop();
        second.run_refused(save.script(), "shard 0");
        first.start();
        second.repeat(save.script());
        // A backup of the same second would have the same name, and is refused.
        second.repeat(save.script());
        first.stop();
        second.stop();

        old.fetch(&second, "/srv/final", "final");
        let import = Procedure::read("import-into-beanstalkd");
        // The relay needs a name that it can stand in for.
        let through_relay = import.script().replace("127.0.0.1", "old");
        kill_while_sending(&old, &through_relay, "old", &old);
        let check = format!("{through_relay} --dry-run");
        assert!(!has_all_arrived(&old, &check));
        old.run(&through_relay);
        old.run(&through_relay);
        assert!(has_all_arrived(&old, &check));
        assert!(jobs.take_at_least_once(&old) <= BATCH_JOBS);
    });
}

#[test]
fn a_binlog_keeps_the_ids_there_and_back() {
    with_machines("beanstalkd::a_binlog_keeps_the_ids_there_and_back", || {
        let old = start_beanstalkd();
        let mut jobs = Jobs::default();
        // Without a gap, newly assigned IDs could equal the old ones.
        old.run(r"printf 'put 0 0 60 1\r\nx\r\ndelete 1\r\nquit\r\n' | nc 127.0.0.1 11300");
        jobs.put_many(&old, "mail", 3);
        let nodes = three_nodes(&old);
        let [first, others @ ..] = &nodes;

        for node in &nodes {
            run(node, "empty-the-cluster");
        }
        let converted = run(&old, "convert-the-binlog");
        assert_contains(&converted, &format!("wrote {} jobs", jobs.count()));
        first.fetch(&old, "/srv/jobs.trellis", "jobs.trellis");
        run(first, "restore-the-binlog");
        others.iter().for_each(Machine::start);
        first.wait_for_voters(3);
        assert_eq!(count_jobs(&old, "trellis-0"), jobs.count());
        run(&old, "take-over-the-address");
        old.run_refused("systemctl start beanstalkd", "masked");
        assert_eq!(count_jobs(&old, "127.0.0.1"), jobs.count());
        jobs.assert_kept(first);

        jobs.put(first, "mail", State::Ready, &"large ".repeat(100_000));
        let finished = Jobs::default().put(first, "mail", State::Ready, "finished");
        old.run(&format!(
            r"printf 'delete {finished}\r\nquit\r\n' | nc 127.0.0.1 11300"
        ));
        run(first, "save-for-beanstalkd");
        nodes.iter().for_each(Machine::stop);
        old.fetch(first, "/srv/final", "final");
        let export = Procedure::read("export-a-binlog");
        old.run(export.without_last_step());
        old.run_refused(export.script(), "already contains a binlog");
        assert_eq!(
            sum_of_counts(&run(&old, "start-on-the-binlog")),
            jobs.count()
        );
        let next = jobs.put(&old, "later", State::Ready, "next");
        assert!(next > finished, "the ID {next} was used before");
        jobs.put_each_state(&old, "later");

        println!("# a repetition after beanstalkd has taken new jobs");
        old.run("systemctl stop beanstalkd");
        old.run_refused(export.script(), "already contains a binlog");
        old.run("systemctl start beanstalkd");
        jobs.assert_kept(&old);
        jobs.take_once(&old);
    });
}

mod nightly {
    use super::*;

    #[test]
    fn files_are_imported_once() {
        with_machines("beanstalkd::nightly::files_are_imported_once", || {
            let old = start_beanstalkd();
            let mut jobs = Jobs::default();
            jobs.put_each_state(&old, "mail");
            old.run("systemctl stop beanstalkd");
            let [node] = cluster([1]);
            let routes =
                |directory| Procedure::read("import-and-export-files").with("DIR", directory);
            let converted = old.run(&routes("/var/lib/beanstalkd").command("--out"));
            assert_contains(&converted, &format!("wrote {} jobs", jobs.count()));
            resolve(&old, "trellis", &node.host());
            let import = routes("/var/lib/beanstalkd").command("beanstalkd --to");
            old.run(&import);
            old.run(&import);
            node.run("trellis backup save jobs.trellis");
            jobs.take_once(&node);

            let routes = routes("binlog");
            resolve(&node, "trellis", &node.host());
            node.run(&routes.command("--backup"));
            node.run(&routes.command("--backup"));
            jobs.take_once(&node);

            node.run(&routes.command("trellis export"));
            old.run("rm -r /var/lib/beanstalkd");
            old.fetch(&node, "/srv/binlog", "/var/lib/beanstalkd");
            old.run("chown -R beanstalkd: /var/lib/beanstalkd && systemctl start beanstalkd");
            jobs.take_once(&old);
        });
    }
}
