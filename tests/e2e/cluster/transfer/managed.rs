//! Imports a managed queue into targets that can accept only plain jobs.

use trellis_testkit::{Release, process::temporary_dir};

use super::{beanstalkd, node, run_import};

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
        let outcome = run_import(&["--backup", &backup, "--tube", "ledger", "--to", &to]);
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
