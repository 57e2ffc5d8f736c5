use trellis_testkit::process::temporary_folder;
use trellis_tests::Release;

use super::{beanstalkd, imported, node};

#[test]
fn a_target_without_an_api_gets_the_jobs_and_the_loss_is_reported() {
    let directory = temporary_folder().expect("a directory");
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
        let moved = imported(&["--backup", &backup, "--tube", "ledger", "--to", &to]);
        assert_eq!(
            (moved.code, &moved.report["moved"]),
            (Some(0), &3.into()),
            "{moved:?}"
        );
        let lost = moved.report["lost"].to_string();
        assert!(
            lost.contains(cause) && lost.contains("keys and per-key order of 3"),
            "{lost}"
        );
    }
}
