//! Commands that meet jobs which a worker holds.

use trellis_testkit::{Client, admin, wait_until};
use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::Shell;

/// Returns a shell whose queue `mail` has `msg_1` in flight and `msg_2` ready.
fn with_running_job() -> Shell {
    let shell = Shell::new();
    shell.ok("queues create mail --processing-timeout 1h");
    shell.ok("queues send mail 1");
    shell.ok("queues pull mail");
    shell.ok("queues send mail 2");
    shell
}

fn ready_and_in_flight(shell: &Shell) -> [Option<u64>; 2] {
    let queue = shell.get("mail");
    ["ready", "in_flight"].map(|state| queue[state].as_u64())
}

#[test]
fn each_skipped_id_gets_its_reason_and_remedy() {
    let shell = with_running_job();
    shell
        .run("queues move mail msg_1 --to default", "")
        .expect_exit(1, "msg_1: in flight");
    let notices = shell
        .run("queues purge mail msg_1 msg_2 msg_9", "")
        .expect_exit(1, "deleted: 1 message; 2 skipped")
        .err;
    assert!(
        notices.contains("msg_1: in flight; add --in-flight"),
        "{notices}"
    );
    assert!(notices.contains("msg_9: not in mail"), "{notices}");
    assert!(!notices.contains("msg_2"), "{notices}");
    for line in [
        "queues purge ma* --yes",
        "queues purge mail --state in-flight --yes",
    ] {
        shell.prints(line, "add --in-flight");
    }
    assert_eq!(shell.ok("queues purge mail --text other --yes").err, "");
    assert_eq!(ready_and_in_flight(&shell), [Some(0), Some(1)]);
}

#[test]
fn another_state_never_includes_running_jobs() {
    let shell = with_running_job();
    for command in ["queues purge", "tubes clear"] {
        for state in ["ready", "delayed", "dead"] {
            let line = format!("{command} mail --state {state} --in-flight --yes");
            shell.run(&line, "").expect_exit(64, "omit one");
        }
    }
    assert_eq!(ready_and_in_flight(&shell), [Some(1), Some(1)]);
}

#[test]
fn a_flag_includes_running_jobs() {
    for (line, deleted, ready) in [
        ("queues purge mail msg_1 --in-flight", "1 message", 1),
        (
            "tubes clear mail --state reserved --in-flight --yes",
            "1 message",
            1,
        ),
        ("queues purge ma* --in-flight --yes", "2 messages", 0),
    ] {
        let shell = with_running_job();
        shell.prints(&format!("{line} --dry-run"), &format!("delete {deleted}"));
        assert_eq!(ready_and_in_flight(&shell), [Some(1), Some(1)]);
        assert_eq!(shell.ok(line).out, format!("deleted: {deleted}\n"));
        assert_eq!(ready_and_in_flight(&shell), [Some(ready), Some(0)]);
    }
}

/// Returns a connected worker that has reserved a new job of `mail`.
fn busy_worker(shell: &Shell) -> Client {
    let tube = TubeName::parse(b"mail").expect("a name");
    let mut worker = Client::for_tube(shell.cluster.address(0), &tube).expect("a connection");
    worker.put("long", 0).expect("a job");
    worker.reserve(10).expect("a reply").expect("the job");
    worker
}

#[test]
fn jobs_without_a_connected_worker_are_shown_and_can_be_released() {
    let shell = Shell::with_setting("TRELLIS_KEEP_RESERVATIONS", "always");
    shell.ok("queues create mail --max-retries 0");
    let [first, second, _connected, mut polite] = [(); 4].map(|()| busy_worker(&shell));
    drop((first, second));
    assert!(polite.request(&Request::Quit).is_err());
    wait_until(
        "the status to name two jobs, and the fourth to return",
        || {
            let queue = shell.get("mail");
            let detail = queue["status"]["detail"].as_str().unwrap_or_default();
            let is_shown =
                detail.contains("2 jobs have no connected worker") && queue["ready"] == 1;
            is_shown.then_some(()).ok_or(queue)
        },
    );
    shell.prints("queues workers mail", "disconnected, returns in");

    shell
        .run("queues release mail msg_1 msg_3", "")
        .expect_exit(1, "released: 1 message; 1 skipped")
        .expect_exit(1, "msg_3: not in flight, or its worker is connected");
    shell.prints("queues release mail --dry-run", "release 1 message");
    shell.prints("queues release mail --yes", "released: 1 message");
    assert_eq!(ready_and_in_flight(&shell), [Some(3), Some(1)]);
    assert_eq!(shell.get("mail/stats")["totals"]["failed"], 0);
}

#[test]
fn a_gauge_gives_the_age_of_the_oldest_running_job() {
    let shell = with_running_job();
    wait_until("an age of a second", || {
        let metrics = admin::get(shell.cluster.admin_address(0), "/metrics").expect("metrics");
        let mut lines = metrics.lines();
        let line = lines.find(|line| line.starts_with("trellis_queue_running_age_seconds{"));
        line.filter(|line| line.contains(r#"queue="mail""#) && !line.ends_with(" 0"))
            .map(drop)
            .ok_or(line.map(str::to_owned))
    });
}
