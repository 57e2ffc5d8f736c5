//! Follows the tutorial, and compares all output that it shows.

use super::{in_namespace, page::Page};

#[test]
fn the_tutorial_shows_real_output() {
    in_namespace(
        "tutorial::the_tutorial_shows_real_output",
        || (),
        |shell| {
            let mut page = Page::read("docs/guides/tutorial.md");
            let cluster = shell.spawn("cluster", &page.next("trellis local"));
            page.wait_for_output(&cluster);

            page.run(shell, "queues create");
            page.run(shell, "queues send");
            page.run(shell, "| nc ");
            page.run(shell, "queues messages");

            shell.run(&page.next("cat > send-mail.sh"));
            let worker = shell.spawn("worker", &page.next("trellis worker"));
            page.wait_for_output(&worker);
            page.poll(shell, "queues list");

            shell.run(&page.next("kill -9"));
            cluster.wait_for_output("node 0 exited");
            page.run(shell, "queues send");
            page.wait_for_output(&worker);
            page.poll(shell, "trellis status");

            page.run(shell, "touch mail-server-down");
            page.wait_for_output(&worker);
            page.poll(shell, "queues list");
            page.run(shell, "queues dead-letters");

            page.run(shell, "queues retry");
            page.wait_for_output(&worker);
            page.poll(shell, "queues show");
            page.finish();
        },
    );
}
