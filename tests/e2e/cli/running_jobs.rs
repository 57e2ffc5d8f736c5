//! Commands that meet jobs which a worker holds.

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
