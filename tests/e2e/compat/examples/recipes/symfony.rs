//! Follows the Symfony recipe.

use trellis_testkit::wait_until;

use super::{
    Page, Process, Shell, assert_dead_letter, in_namespace, run_through_crashes, start_php_recipe,
};

const PRODUCER: &str = "php bin/console mail:send";

#[test]
fn recipe() {
    in_namespace("recipes::symfony::recipe", || (), follow_recipe);
}

fn follow_recipe(shell: &Shell) {
    let mut page = Page::read("docs/recipes/symfony.md");
    let _servers = set_up(shell, &mut page);
    let worker = run_through_crashes(shell, &mut page, "consume", PRODUCER);
    shell.run(&page.next("queues set"));
    page.finish();
    assert_dead_letter(shell, PRODUCER, "failed");
    drop(worker);
    assert_retries_survive_deduplication(shell);
}

/// Runs the setup steps of the Symfony documentation in `page`, but does not start the worker, so
/// one job stays in the queue. Returns the cluster and proxy processes.
pub(super) fn set_up(shell: &Shell, page: &mut Page) -> [Process; 2] {
    let servers = start_php_recipe(shell, page);
    shell.run(r#"mkdir bin; ln -s "$TESTS"/clients/php/recipes/console.php bin/console"#);
    let bundles = format!("<?php return [{}];", page.next("TrellisBundle"));
    shell.write("config/bundles.php", &bundles);
    page.save(shell, "config/packages/messenger.yaml");
    page.save(shell, ".env");
    page.save(shell, "src/Message/SendMail.php");
    page.save(shell, "src/Command/SendMailCommand.php");
    page.run(shell, "mail:send");
    page.save(shell, "src/MessageHandler/SendMailHandler.php");
    // Clear Symfony's cache, because outside debug mode it does not detect a newly added handler.
    shell.run("rm -r var/cache");
    page.run(shell, "trellis:check");
    servers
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
