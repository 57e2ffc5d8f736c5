//! Checks that a node's secret is stored only in its data directory.

use std::fs::{self, File};

use rustix::process::Signal;
use trellis_testkit::process::{free_base_port, temporary_dir};

use crate::process::{Process, expect_reply, send, serve_command, wait_until};

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

#[test]
fn the_secret_is_in_no_log_status_or_backup() {
    let dir = temporary_dir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let start = |name: &str, join: Option<&Process>| {
        let port = free_base_port().expect("a port");
        let mut command = serve_command(&path(name), port);
        command.args(["--set", &format!("name={name}"), "--set", "log=debug"]);
        if let Some(first) = join {
            command.args(["--join", &format!("127.0.0.1:{}", first.port + 1)]);
        }
        let log = File::create(path(&format!("{name}.log"))).expect("a file");
        let child = command.stderr(log).spawn().expect("the binary runs");
        Process { child, port }
    };
    let first = start("first", None);
    let second = start("second", Some(&first));
    let mut client = second.client(0);
    send(&mut client, "put 0 0 60 6\r\nmarker\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");

    let backup = path("backup.trellis");
    let save = ["backup", "save", backup.to_str().expect("UTF-8")];
    wait_until("the backup is saved", || {
        (first.run_admin(&save).0 == 0).then_some(())
    });
    let records = zstd::decode_all(File::open(&backup).expect("the backup")).expect("zstd");
    assert!(contains(&records, b"marker"));
    let mut outputs = vec![records];
    for node in [&first, &second] {
        let (_, status) = node.run_admin(&["status", "--json"]);
        assert!(status.contains("second"), "{status}");
        outputs.push(status.into_bytes());
    }
    for (name, mut node) in [("first", first), ("second", second)] {
        node.send_signal(Signal::KILL);
        node.wait();
        let log = fs::read(path(&format!("{name}.log"))).expect("the log");
        assert!(contains(&log, b"participating in the cluster"));
        outputs.push(log);
    }

    for name in ["first", "second"] {
        let identity = trellis_store::read_identity(&path(name)).expect("an identity");
        let secret = identity.secret.expect("a secret");
        let forms = [
            secret.0.to_vec(),
            secret.to_hex().into_bytes(),
            format!("{:?}", secret.0).into_bytes(),
        ];
        for (index, output) in outputs.iter().enumerate() {
            let is_leaked = forms.iter().any(|form| contains(output, form));
            assert!(!is_leaked, "output {index} has the secret of {name}");
        }
    }
}
