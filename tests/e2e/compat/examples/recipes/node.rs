//! Follows the Node.js recipe.

use super::{CLUSTER, Page, Recipe, Shell, in_namespace, run_worker, start_cluster};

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
    let recipe = Recipe {
        slow_down: r#"sed -i 's/^  console.log("sent mail.*/console.log("working");\nwhile (!(await import("fs")).existsSync("finish")) await new Promise((wake) => setTimeout(wake, 100));\n&/' worker.mjs"#,
        worker: "node worker.mjs",
        producer: PRODUCER,
    };
    run_worker(shell, &cluster, page, &recipe);
}
