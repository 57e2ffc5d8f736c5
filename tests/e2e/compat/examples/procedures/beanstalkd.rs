//! The ways from beanstalkd to Trellis and back: `import-export.md` and `production.md`.

use super::{
    jobs::{Jobs, State},
    machine::{Machine, cluster, two_shards},
    procedure::Procedure,
    relay::{kill_while_sending, resolve},
    with_machines,
};

/// The jobs in each state of a tube whose import is interrupted. Three batches are needed for them.
const MANY_JOBS: usize = 60;

/// The most jobs that an interruption may duplicate, according to the manual.
const BATCH_JOBS: usize = 64;

fn start_beanstalkd() -> Machine {
    let machine = Machine::new(9);
    machine.run("systemctl start beanstalkd");
    machine
}

#[test]
fn the_way_in_survives_an_interruption() {
    with_machines("beanstalkd::the_way_in_survives_an_interruption", || {
        let old = start_beanstalkd();
        let [first, second] = two_shards();
        let mut jobs = Jobs::default();
        jobs.put_many(&old, "a", MANY_JOBS);
        jobs.put_each_state(&old, "b");
        resolve(&old, "old", &old.host());

        let migrate = Procedure::read("migrate-from-beanstalkd");
        kill_while_sending(&old, migrate.script(), "trellis", &second);
        old.run(migrate.script());
        old.run(migrate.script());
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
        kill_while_sending(&old, import.script(), "old", &old);
        old.run(import.script());
        old.run(import.script());
        assert!(jobs.take_at_least_once(&old) <= BATCH_JOBS);
    });
}

#[test]
fn a_binlog_keeps_the_ids_there_and_back() {
    with_machines("beanstalkd::a_binlog_keeps_the_ids_there_and_back", || {
        let old = start_beanstalkd();
        let mut jobs = Jobs::default();
        jobs.put_each_state(&old, "mail");
        old.run("systemctl stop beanstalkd");
        let routes = Procedure::read("import-and-export-files").with("DIR", "/var/lib/beanstalkd");
        old.run(&routes.command("--out"));
        let node = Machine::new(1);
        node.configure(&[&node]);
        node.fetch(&old, "/srv/jobs.trellis", "jobs.trellis");
        node.run("install -d -o trellis /var/lib/trellis && chown trellis jobs.trellis");
        node.run(&Procedure::read("restore-a-cluster").command("trellis restore"));
        node.start();
        jobs.assert_kept(&node);

        jobs.put(&node, "mail", State::Ready, &"large ".repeat(100_000));
        node.run(Procedure::read("save-for-beanstalkd").script());
        node.stop();
        old.fetch(&node, "/srv/final", "final");
        let export = Procedure::read("export-a-binlog");
        old.run(export.without_last_step());
        old.run_refused(export.script(), "already contains a binlog");
        old.run("systemctl start beanstalkd");
        jobs.put_each_state(&old, "later");

        println!("# a repetition after beanstalkd has taken new jobs");
        old.run("systemctl stop beanstalkd");
        old.run_refused(export.script(), "already contains a binlog");
        old.run("systemctl start beanstalkd");
        jobs.assert_kept(&old);
        jobs.take_once(&old);
    });
}

#[test]
fn files_are_imported_once() {
    with_machines("beanstalkd::files_are_imported_once", || {
        let old = start_beanstalkd();
        let mut jobs = Jobs::default();
        jobs.put_each_state(&old, "mail");
        old.run("systemctl stop beanstalkd");
        let [node] = cluster([1]);
        let routes = |directory| Procedure::read("import-and-export-files").with("DIR", directory);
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
