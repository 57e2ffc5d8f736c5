//! Follows the Symfony recipe.

use trellis_testkit::wait_until;

use super::{
    CLUSTER_WITH_TOKENS, CURRENT_PHP, Page, Process, Shell, in_namespace, link_program, run_worker,
    start_cluster,
};

#[test]
fn recipe() {
    in_namespace("recipes::symfony::recipe", || (), follow_recipe);
}

fn follow_recipe(shell: &Shell) {
    let mut page = Page::read("docs/recipes/symfony.md");
    let _servers = set_up(shell, &mut page);
    run_worker(shell, page, "consume", "php bin/console mail:send");
    assert_retries_survive_deduplication(shell);
}

/// Runs the setup steps of the Symfony documentation in `page`, but does not start the worker, so
/// one job stays in the queue. Returns the cluster and proxy processes.
pub(super) fn set_up(shell: &Shell, page: &mut Page) -> [Process; 2] {
    let cluster = start_cluster(shell, CLUSTER_WITH_TOKENS);
    let nodes = "127.0.0.1:11300,127.0.0.1:11310,127.0.0.1:11320";
    let proxy = shell.spawn(
        "proxy",
        &format!("trellis proxy -l 127.0.0.1:11400 --to {nodes}"),
    );
    proxy.wait_for_output("listening for clients");
    link_program(shell, "php", CURRENT_PHP);
    shell.run(r#"mkdir bin; ln -s "$TESTS"/clients/php/recipes/console.php bin/console"#);
    shell.run(&page.next("queues set"));
    page.save(shell, "config/packages/messenger.yaml");
    shell.run(&page.next("_DSN=").replace("11300", "11400"));
    page.save(shell, "src/Message/SendMail.php");
    page.save(shell, "src/Command/SendMailCommand.php");
    page.run(shell, "mail:send");
    page.save(shell, "src/MessageHandler/SendMailHandler.php");
    page.save(shell, "src/EventListener/ReportFailure.php");
    page.save(shell, ".env");
    // Clear Symfony's cache, because outside debug mode it does not detect a newly added handler.
    shell.run("rm -r var/cache");
    [cluster, proxy]
}

/// Symfony Messenger retries a job by putting a copy before it deletes the original. Here both jobs
/// have the same deduplication ID, because the default serializer's headers never change.
fn assert_retries_survive_deduplication(shell: &Shell) {
    let _worker = shell.spawn("deduplicated", "php bin/console messenger:consume emails");
    for (dead, mode) in [(2, "latest"), (3, "until-started")] {
        shell.run(&format!(
            "trellis queues set emails --dedup-from /headers --dedup-mode {mode}"
        ));
        shell.run("php bin/console mail:send nobody");
        wait_until("the last retry to fail", || {
            let failed = shell.queue("failed");
            (failed["ready"] == dead).then_some(()).ok_or(failed)
        });
    }
    assert_eq!(shell.stats("emails")["unmatched"], 0);
}
