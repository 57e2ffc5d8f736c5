//! Runs the production guide's Supervisor program through deployments, crashes of nodes, and a job
//! that always runs out of memory.

use trellis_testkit::wait_until;

use super::{Page, Shell, crash, in_namespace, laravel::set_up};

/// Stands in for Debian's `supervisord.conf`.
const DAEMON_CONFIG: &str = "[supervisord]
nodaemon=true
childlogdir=%(here)s
[unix_http_server]
file=%(here)s/supervisor.sock
[supervisorctl]
serverurl=unix://%(here)s/supervisor.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
";

struct Deployment {
    command: &'static str,
    /// Succeeds once the workers have been told to stop.
    has_begun: &'static str,
}

const BY_ARTISAN: Deployment = Deployment {
    command: "php artisan queue:restart",
    has_begun: "grep 'restart signal' deployment.log",
};

const BY_SUPERVISOR: Deployment = Deployment {
    command: "supervisorctl restart 'worker:*'",
    has_begun: "supervisorctl status >status || true; grep STOPPING status",
};

#[test]
fn every_other_job_runs_once() {
    in_namespace(
        "recipes::supervisor::every_other_job_runs_once",
        || (),
        supervise,
    );
}

fn supervise(shell: &Shell) {
    let _servers = set_up(
        shell,
        &mut Page::section("docs/recipes/laravel.md", "laravel"),
    );
    shell.run(r#"cp "$TESTS"/clients/php/recipes/supervised.php routes/console.php; touch runs"#);
    shell.write("supervisord.conf", &(DAEMON_CONFIG.to_owned() + &program()));
    shell.run("php artisan supervised hungry");
    let _supervisor = shell.spawn("supervisor", "supervisord -c supervisord.conf");
    let wait_for = |script: &str| wait_until(script, || shell.try_run(script));
    let story = "curl http://127.0.0.1:11303/v1/messages/$(cat hungry-id) >story";
    wait_for(&format!("{story}; grep 'Allowed memory size' story"));

    let deployments = [BY_ARTISAN, BY_SUPERVISOR, BY_ARTISAN];
    for (node, deployment) in deployments.into_iter().enumerate() {
        shell.run(&format!(
            "touch hold-long-{node}; php artisan supervised long-{node}"
        ));
        wait_for(&format!("grep 'started long-{node}' runs"));
        let _deployment = shell.spawn("deployment", deployment.command);
        wait_for(deployment.has_begun);
        crash(shell, node, || {
            shell.run(&format!(
                "php artisan supervised short-{node}{{0..9}}; rm hold-long-{node}"
            ));
            let finished = 11 * (node + 1);
            wait_for(&format!("test $(grep -c finished runs) -ge {finished}"));
        });
        wait_for(&format!(
            "if kill -0 $(cat worker-of-long-{node}); then false; fi"
        ));
    }

    // This skips the waits between the attempts, until Laravel gives up.
    wait_for(
        "trellis queues retry default --state delayed --yes || true
        php artisan failures | grep .",
    );
    wait_for(&format!("{story}; grep 'Allowed memory size' story"));
    wait_until("an empty queue", || {
        let queue = shell.queue("default");
        let states = ["ready", "delayed", "in_flight"];
        let is_empty = states.iter().all(|state| queue[state] == 0);
        is_empty.then_some(()).ok_or(queue)
    });
    shell.run("supervisorctl stop all");
    assert_eq!(shell.run("sort runs | uniq -d"), "");
    assert_eq!(shell.run("wc -l <runs").trim(), "66");
    assert_eq!(shell.run("php artisan failures").lines().count(), 1);
}

/// Returns the guide's program, for the test's own directory and user.
fn program() -> String {
    let mut page = Page::section("docs/recipes/laravel.md", "production");
    page.blocks.retain(|block| block.code.contains("[program:"));
    let block = page.next("[program:worker]");
    let lines = block.lines().map(str::trim);
    let own_lines: Vec<_> = lines.filter(|line| !line.starts_with("user=")).collect();
    own_lines.join("\n").replace("/var/www/app", "%(here)s")
}
