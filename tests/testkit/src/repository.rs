//! Locates the files of the checkout in which the tests run.

use std::{env, path::PathBuf};

/// Returns the absolute path of `path`, which is relative to the root of the checkout.
///
/// The root is found from the working directory. A path fixed at compile time could belong to
/// another checkout that shares the build cache.
pub fn repository_path(path: &str) -> PathBuf {
    let current = env::current_dir().expect("a working directory");
    let root = current
        .ancestors()
        .find(|dir| dir.join("tests/testkit").is_dir());
    root.expect("the test runs inside the checkout").join(path)
}
