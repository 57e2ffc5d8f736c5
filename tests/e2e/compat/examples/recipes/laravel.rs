//! Follows the Laravel recipe, and checks the features of Laravel's queues with its settings.

use trellis_testkit::wait_until;

use super::{
    Page, Process, Shell, assert_dead_letter, crash, in_namespace, run_through_crashes,
    start_balancer, start_php_recipe,
};
use crate::compat::examples::assert_contains;

const BALANCER_PORT: &str = "11500";

const BALANCER: &str = "listen beanstalk
    bind 127.0.0.1:11500
    balance first
    timeout connect 1s
    timeout client 1h
    timeout server 1h
    option redispatch 1
    server node-0 127.0.0.1:11300
    server node-1 127.0.0.1:11310
    server node-2 127.0.0.1:11320
";

/// The `config/queue.php` of an application, to which the recipe adds its connection.
const QUEUE_CONFIG: &str = "<?php return [
    'default' => 'beanstalkd',
    'connections' => [CONNECTION,],
    'failed' => ['driver' => 'database-uuids', 'database' => 'sqlite', 'table' => 'failed_jobs'],
];";

const INHERITED_TIMEOUT: &str = r"<?php namespace App\Jobs;
#[\Illuminate\Queue\Attributes\Timeout(130)] trait Slow {}
class Digest extends \Illuminate\Mail\Mailable { use Slow; }";

const SKELETON: &str = r#"mkdir -p app bootstrap/cache database storage/logs storage/framework/views
touch database/database.sqlite
echo '<?php return [App\Providers\AppServiceProvider::class];' >bootstrap/providers.php
echo "<?php return ['default' => 'file'];" >config/cache.php
echo '<?php return Illuminate\Foundation\Application::configure(getcwd())->withExceptions()->create();' >bootstrap/app.php
cp "$TESTS"/clients/php/recipes/artisan.php artisan"#;

const APP_PROVIDER: &str = r"<?php

namespace App\Providers;

use Illuminate\Support\ServiceProvider;

class AppServiceProvider extends ServiceProvider
{
    public function boot(): void
    {
        BODY
    }
}";

const PRODUCER: &str = "php artisan mail:send";

#[test]
fn recipe() {
    in_namespace("recipes::laravel::recipe", || (), follow_recipe);
}

#[test]
fn tenants() {
    in_namespace("recipes::laravel::tenants", || (), share_workers);
}

#[test]
fn incidents() {
    in_namespace("recipes::laravel::incidents", || (), check_incidents);
}

#[test]
fn production() {
    in_namespace("recipes::laravel::production", || (), notify_and_check);
}

/// Runs the setup steps of the Laravel documentation in `page`, but does not start the worker, so
/// one job stays in the queue. Returns the cluster and proxy processes.
pub(super) fn set_up(shell: &Shell, page: &mut Page) -> [Process; 2] {
    let servers = start_php_recipe(shell, page);
    page.save(shell, ".env");
    let config = QUEUE_CONFIG.replace("CONNECTION,", &page.next("'beanstalkd' =>"));
    shell.write("config/queue.php", &config);
    shell.run(SKELETON);
    write_boot_method(shell, "");
    shell.write("routes/console.php", "");
    let check = shell.try_run("php artisan trellis:check");
    assert_contains(&check.expect_err("a missing table"), "read failed_jobs");
    shell.run("php artisan migrate:tables");
    page.run(shell, "trellis:check");
    page.save(shell, "app/Jobs/SendMail.php");
    page.save(shell, "routes/console.php");
    page.run(shell, "mail:send");
    servers
}

/// Runs the production guide's token commands and listener, and the check of a faulty setup.
fn notify_and_check(shell: &Shell) {
    let _servers = set_up(
        shell,
        &mut Page::section("docs/recipes/laravel.md", "laravel"),
    );
    let mut page = Page::section("docs/recipes/laravel.md", "production");
    shell.run(&page.next("token create"));
    page.blocks.retain(|block| block.language == "php");
    write_boot_method(shell, &page.next("Queue::failing"));
    let slack = shell.spawn(
        "slack",
        r#"php -S 127.0.0.1:8080 "$TESTS"/clients/php/recipes/slack.php"#,
    );
    slack.wait_for_output("started");
    shell.run("echo LOG_SLACK_WEBHOOK_URL=http://127.0.0.1:8080 >>.env");
    shell.run("php artisan mail:send '<nobody>'; php artisan queue:work --max-jobs=2");
    slack.wait_for_output("SendMail failed: InvalidArgumentException http");

    shell.run(r#"sh "$TESTS"/clients/php/recipes/deferred.sh"#);

    shell.run("sed -i '/use Dispatchable/a public $timeout = 120;' app/Jobs/SendMail.php");
    shell.write("app/Jobs/Digest.php", INHERITED_TIMEOUT);
    let check = shell.try_run("BEANSTALKD_PORT=11300 php artisan trellis:check --queue=mail:high");
    let output = check.expect_err("the check finds problems");
    for problem in [
        "there is no proxy",
        "Rename the queue",
        "SendMail is 120 s",
        "Digest is 130 s",
    ] {
        assert_contains(&output, problem);
    }
}

/// The script causes incidents, such as a flood, and checks what Trellis shows about each.
fn check_incidents(shell: &Shell) {
    let _servers = set_up(
        shell,
        &mut Page::section("docs/recipes/laravel.md", "laravel"),
    );
    // One incident needs a tube that stays plain.
    shell.run("echo TRELLIS_CONVERT_EXCLUDE=exports >>.env");
    let report = shell.run(r#"sh "$TESTS"/dashboard/run.sh incidents.js "$PWD""#);
    println!("\n{report}");
}

/// One tenant's slow jobs take both workers. During the failure of each node, the other tenant's
/// jobs must all run as soon as one slow job has ended.
fn share_workers(shell: &Shell) {
    let _servers = set_up(
        shell,
        &mut Page::section("docs/recipes/laravel.md", "laravel"),
    );
    let mut page = Page::section("docs/recipes/laravel.md", "tenants");
    shell.run("php artisan queue:work --once");
    write_boot_method(shell, &page.next("addToJobs"));
    shell.run(r#"cp "$TESTS"/clients/php/recipes/tenants.php routes/console.php"#);
    assert_eq!(
        shell.run("php artisan tenants:wrapped"),
        "- event event mail notification 7 current job 8 - "
    );
    page.run(shell, "--per-key-fair");
    shell.run("touch hold-slow-{0..19}; php artisan dispatch:for big slow-{0..19}");
    let workers =
        ["first", "second"].map(|name| shell.spawn(name, "php artisan queue:work --tries=1"));
    let output = || workers[0].output() + &workers[1].output();
    let wait_for = |text: &str, count| {
        wait_until(&format!("{count} times {text:?}"), || {
            (output().matches(text).count() == count)
                .then_some(())
                .ok_or_else(output)
        });
    };
    for node in 0..3 {
        wait_for("started slow", node + 2);
        shell.run(&format!(
            "php artisan dispatch:for small fast-{node}{{0..9}}"
        ));
        crash(shell, node, || {
            shell.run(&format!("rm hold-slow-{node}"));
            wait_for("finished fast", 10 * (node + 1));
        });
    }
    assert_eq!(output().matches("finished slow").count(), 3);
    assert_eq!(shell.run("php artisan failures"), "");
    page.run(shell, "--per-key-rate");
    page.run(shell, "--dedup-from");
    page.finish();
    drop(workers);
    shell.run("trellis queues pause emails; php artisan dispatch:for small same same same");
    assert_eq!(shell.stats("emails")["totals"]["duplicates"], 2);
}

fn follow_recipe(shell: &Shell) {
    let mut page = Page::section("docs/recipes/laravel.md", "laravel");
    let _servers = set_up(shell, &mut page);
    let worker = run_through_crashes(shell, &mut page, "queue:work", PRODUCER);
    assert_failures_are_recorded(shell, &worker);
    assert_postponed_jobs_run(shell, &worker);
    drop(worker);
    assert_chain_survives_crashes(shell, "proxy-chain", 3);

    // The load balancer prefers the first node.
    let _balancer = start_balancer(shell, BALANCER, BALANCER_PORT);
    shell.run(&format!("export BEANSTALKD_PORT={BALANCER_PORT}"));
    write_boot_method(shell, &page.next("pipeThrough"));
    page.finish();
    assert_chain_survives_crashes(shell, "balancer-chain", 1);

    let _worker = shell.spawn("unlimited", "php artisan queue:work --tries=0");
    shell.run("trellis queues set emails --dead-letter-queue failed --create-dead-letter-queue");
    assert_dead_letter(shell, PRODUCER, "failed");
}

/// Makes `code` the body of the `boot` method of the application's own provider.
fn write_boot_method(shell: &Shell, code: &str) {
    shell.write(
        "app/Providers/AppServiceProvider.php",
        &APP_PROVIDER.replace("BODY", code),
    );
}

fn dispatch(shell: &Shell, cases: &str) {
    shell.run(&format!(
        "for case in {cases}; do php artisan dispatch $case; done"
    ));
}

/// Jobs that fail must end in `failed_jobs`, end their batch or chain, and release their lock.
fn assert_failures_are_recorded(shell: &Shell, worker: &Process) {
    dispatch(shell, "orphaned fails unique-throws batch broken-chain");
    wait_until("five failed jobs", || {
        let failures = shell.try_run("php artisan failures")?;
        let counts = ["ModelNotFoundException", "gave up", "threw"]
            .map(|cause| failures.matches(cause).count());
        (counts == [1, 1, 3]).then_some(()).ok_or(failures)
    });
    wait_until("their reports", || {
        let failed = shell.try_run("trellis queues search emails --state failed")?;
        let has_all =
            failed.matches("RuntimeException: ").count() == 4 && failed.contains("ModelNotFound");
        has_all.then_some(()).ok_or(failed)
    });
    dispatch(shell, "unique");
    for output in [
        "batch caught",
        "batch ended",
        "chain caught",
        "finished unique",
    ] {
        worker.wait_for_output(output);
    }
    assert!(!worker.output().contains("started never"));
}

/// Jobs that middleware releases more often than `--tries` allows must still run.
fn assert_postponed_jobs_run(shell: &Shell, worker: &Process) {
    dispatch(shell, "limited limited");
    worker.wait_for_output("postponed limited");
    shell.write("no-limit", "");
    wait_until("both limited jobs", || {
        let output = worker.output();
        let count = output.matches("finished limited").count();
        (count == 2).then_some(()).ok_or(output)
    });

    shell.write("hold-holder", "");
    dispatch(shell, "holder overlapping");
    worker.wait_for_output("started holder");
    let second = shell.spawn("second", "php artisan queue:work --tries=3");
    second.wait_for_output("postponed overlapping");
    shell.run("rm hold-holder");
    wait_until("the overlapping job", || {
        let output = worker.output() + &second.output();
        let has_run = output.contains("finished overlapping");
        has_run.then_some(()).ok_or(output)
    });
    // Wait until the workers have deleted their jobs before killing them. A job's output appears
    // before its deletion, so the output alone does not show that.
    wait_until("an empty queue", || {
        let queue = shell.queue("emails");
        let is_empty = queue["ready"] == 0 && queue["in_flight"] == 0;
        is_empty.then_some(()).ok_or(queue)
    });
}

/// Kills the first `nodes` nodes in turn while the first job of a chain is running. The job is
/// allowed only one attempt.
fn assert_chain_survives_crashes(shell: &Shell, chain: &str, nodes: usize) {
    let failures = shell.run("php artisan failures");
    let worker = shell.spawn(chain, "php artisan queue:work --tries=1");
    shell.write(&format!("hold-{chain}"), "");
    dispatch(shell, chain);
    worker.wait_for_output(&format!("started {chain}"));
    (0..nodes).for_each(|node| crash(shell, node, || ()));
    shell.run(&format!("rm hold-{chain}"));
    worker.wait_for_output(&format!("finished rest-of-{chain}"));
    wait_until("the chain's jobs to be deleted", || {
        let queue = shell.queue("emails");
        (queue["in_flight"] == 0).then_some(()).ok_or(queue)
    });
    assert_eq!(worker.output().matches("started ").count(), 2);
    assert_eq!(shell.run("php artisan failures"), failures);
}
