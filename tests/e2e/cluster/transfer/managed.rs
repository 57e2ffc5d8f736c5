//! Imports between managed queues and servers that offer only the beanstalkd protocol.

use trellis_testkit::{Release, process::temporary_dir};

use super::{beanstalkd, from_to_args, join_args, node, run_import};

#[test]
fn a_target_without_an_api_gets_the_jobs_and_the_loss_is_reported() {
    let directory = temporary_dir().expect("a directory");
    Release::V0_1.unpack(directory.path());
    let backup = directory
        .path()
        .join("backup.trellis")
        .display()
        .to_string();
    for (target, cause) in [
        (beanstalkd(&[]), "is a beanstalkd"),
        (node(), "no usable HTTP API"),
    ] {
        let to = target.address().to_string();
        let args = ["--backup", &backup, "--tube", "ledger", "--to", &to];
        let refused = run_import(&args);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("pass --yes"),
            "{refused:?}"
        );
        let outcome = run_import(&[&args[..], &["--yes"]].concat());
        assert_eq!(
            (outcome.code, &outcome.report["moved"]),
            (Some(0), &3.into()),
            "{outcome:?}"
        );
        let lost = outcome.report["lost"].to_string();
        assert!(
            lost.contains(cause) && lost.contains("keys and per-key order of 3"),
            "{lost}"
        );
    }
}

#[test]
fn a_live_import_warns_of_unknown_settings_unless_the_source_is_a_beanstalkd() {
    let old = beanstalkd(&[]);
    let without_api = node();
    for (source, target, is_warned) in [(&old, &without_api, false), (&without_api, &old, true)] {
        let endpoints = from_to_args(source.address(), target.address());
        let outcome = run_import(&join_args(&endpoints, &["--dry-run"]));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        for text in ["cannot read the queue settings", "trellis backup save"] {
            assert_eq!(outcome.stderr.contains(text), is_warned, "{outcome:?}");
        }
    }
}
