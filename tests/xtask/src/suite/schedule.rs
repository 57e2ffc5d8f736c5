//! Checks the filters with which `.config/nextest.toml` limits the tests that overlap. nextest
//! itself accepts a filter that matches nothing.

use anyhow::{Result, ensure};

use super::tiers::{Test, is_module_path};

/// Fails unless the argument of each `test(…)` in `config` is a module that has one of `tests`.
pub(super) fn check_filters(config: &str, tests: &[Test]) -> Result<()> {
    for rest in config.split("test(").skip(1) {
        let (module, _) = rest.split_once(')').unwrap_or((rest, ""));
        ensure!(
            is_module_path(module),
            "'{module}' is not the path of a module, followed by '::'"
        );
        ensure!(
            tests.iter().any(|test| test.name.contains(module)),
            "'{module}' matches no test"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_must_name_a_module_that_has_tests() {
        let tests = [Test {
            binary: "a".to_owned(),
            name: "faults::disk::full".to_owned(),
        }];
        let check = |config| check_filters(config, &tests).map_err(|error| error.to_string());
        assert_eq!(check("kind(test) & test(disk::) | test(faults::)"), Ok(()));
        assert_eq!(
            check("test(disk::) | test(memory::)").unwrap_err(),
            "'memory::' matches no test"
        );
        for config in ["test(disk::full)", "test(/^faults::(disk|memory)::/)"] {
            assert!(
                check(config)
                    .unwrap_err()
                    .contains("is not the path of a module")
            );
        }
    }
}
