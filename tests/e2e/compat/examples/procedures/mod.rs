//! Runs the procedures of the manual that delete, replace or move data, as they are printed, and
//! checks that every acknowledged job is still reachable afterwards.
//!
//! A procedure that deletes jobs also runs with the slips that apply to it: through another shard,
//! twice, and interrupted before its last step.

mod backups;
mod beanstalkd;
mod damage;
mod jobs;
mod machine;
mod members;
mod moving;
mod procedure;
mod relay;
mod retries;
mod shards;
mod trials;

use super::in_namespace_with;

/// Runs `body` in namespaces in which it can create machines. `test` is the calling test's path
/// below this module.
fn with_machines(test: &str, body: impl FnOnce()) {
    let test = format!("procedures::{test}");
    in_namespace_with(
        &["--mount"],
        &test,
        || (),
        |shell| {
            shell.run(r#"sh "$TESTS"/e2e/compat/examples/procedures/site.sh"#);
            body();
        },
    );
}
