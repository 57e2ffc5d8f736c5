//! Follows the Celery recipe.

use trellis_testkit::wait_until;

use super::{
    CLUSTER, Page, Shell, assert_reported_without_first_node, crash_each_node, in_namespace,
    link_program, start_cluster,
};

const PRODUCER: &str = "python -c 'import sys, tasks; tasks.send_mail.delay(sys.argv[1])'";

#[test]
fn recipe() {
    in_namespace("recipes::celery::recipe", || (), follow_recipe);
}

fn follow_recipe(shell: &Shell) {
    let mut page = Page::read("docs/recipes/celery.md");
    let cluster = start_cluster(shell, CLUSTER);
    link_program(shell, "python", "$BUILD_CACHE/sqs/bin/python");
    link_program(shell, "celery", "$BUILD_CACHE/sqs/bin/celery");
    shell.run(&page.next("queues set"));
    page.save(shell, "haproxy.cfg");
    let _balancer = shell.spawn("balancer", &page.next("haproxy -f"));
    wait_until("HAProxy", || shell.try_run("nc -z 127.0.0.1 11403"));
    page.save(shell, "tasks.py");
    let worker = shell.spawn("worker", &page.next("celery --app"));
    page.wait_for_output(&worker);
    page.finish();

    // A task that is on its way through a killed node must return before the test gives up.
    shell.run("trellis queues set celery --sqs-attribute VisibilityTimeout=5");
    crash_each_node(shell, &worker, PRODUCER);
    assert_reported_without_first_node(shell, &cluster, "celery", PRODUCER);

    let failures = || worker.output().matches("raised unexpected").count();
    wait_until("Celery to log the failure", || {
        (failures() > 0).then_some(()).ok_or(worker.output())
    });
    let before = failures();
    shell.run("trellis queues retry celery --state failed --yes");
    wait_until("the task to run again", || {
        (failures() > before).then_some(()).ok_or(worker.output())
    });

    shell.run("python -c 'import tasks; tasks.app.send_task(\"tasks.missing\")'");
    wait_until("a task that never ran to be a failed job", || {
        let listed = shell.try_run("trellis queues failed celery")?;
        listed.contains("unknown task").then_some(()).ok_or(listed)
    });
}
