//! Follows the Node.js recipe.

use super::{CLUSTER, Page, Shell, in_namespace, run_worker, start_cluster};

const PRODUCER: &str = "node producer.mjs";

#[test]
fn recipe() {
    in_namespace("recipes::node::recipe", || (), follow_recipe);
}

fn follow_recipe(shell: &Shell) {
    let mut page = Page::read("docs/recipes/node.md");
    let cluster = start_cluster(shell, CLUSTER);
    shell.run(r#"ln -s "$BUILD_CACHE/clients/javascript/node_modules" ."#);
    shell.run(&page.next("queues set"));
    page.save(shell, "cluster.mjs");
    page.save(shell, "producer.mjs");
    page.run(shell, PRODUCER);
    page.save(shell, "worker.mjs");
    run_worker(shell, &cluster, page, "node worker.mjs", PRODUCER);
}
