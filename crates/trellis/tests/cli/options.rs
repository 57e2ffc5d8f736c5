//! Tests of the binary's flags, usage errors, Unix sockets and socket activation. They cover edge
//! cases 133 and 134 of `docs/internals/beanstalkd-protocol.md`.

use std::{
    fs,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::process::{KillOnDrop, free_base_port, temporary_dir};

use crate::process::TRELLIS;

/// The time limit for any wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `trellis` with these arguments and waits for it to exit.
fn trellis(arguments: &[&str]) -> Output {
    Command::new(TRELLIS)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary runs")
}

/// Starts a node whose only client listener is the Unix socket at `path`.
fn serve_on(path: &Path, data: &Path) -> KillOnDrop {
    let port = free_base_port().expect("a port");
    let child = Command::new(TRELLIS)
        .args(["serve", "-l", &format!("unix:{}", path.display()), "-b"])
        .arg(data)
        .args(["--peer-listen", &format!("127.0.0.1:{}", port + 1)])
        .args(["--admin-listen", &format!("127.0.0.1:{}", port + 2)])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    KillOnDrop(child.expect("the binary runs"))
}

/// Sends `line` to a Unix socket and fills `reply`, retrying for up to [`TIMEOUT`].
fn request(path: &Path, line: &[u8], reply: &mut [u8]) -> io::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = UnixStream::connect(path).and_then(|mut stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(line)?;
            stream.read_exact(reply)
        });
        match result {
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => thread::sleep(Duration::from_millis(20)),
            Ok(()) => return Ok(()),
        }
    }
}

#[test]
fn edge_133_version_and_help_succeed_and_usage_errors_fail() {
    let version = trellis(&["--version"]);
    assert!(version.status.success());
    assert!(
        String::from_utf8_lossy(&version.stdout).starts_with("trellis "),
        "{version:?}"
    );
    assert!(trellis(&["--help"]).status.success());
    let version = trellis(&["serve", "-v"]);
    assert!(
        String::from_utf8_lossy(&version.stdout).starts_with("trellis 0."),
        "{version:?}"
    );
    let help = trellis(&["serve", "--help"]);
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    for flag in ["-f <MS>", "-F", "-s <BYTES>", "-n", "-c"] {
        assert!(help.contains(flag), "the help lists {flag}:\n{help}");
    }

    for (case, arguments) in [
        ("an unknown flag", &["serve", "--nonsense"][..]),
        ("a missing value", &["serve", "-z"]),
        ("no number", &["serve", "-z", "abc"]),
        ("a stray argument", &["serve", "stray"]),
    ] {
        let result = trellis(arguments);
        assert_eq!(result.status.code(), Some(64), "{case}: {result:?}");
        assert!(!result.stderr.is_empty(), "{case} prints a message");
    }

    let dir = temporary_dir().expect("a directory");
    let data = dir.path().join("data");
    let data = data.to_str().expect("a path in UTF-8");
    let too_big = trellis(&["serve", "-b", data, "-z", "2000000000"]);
    assert_eq!(too_big.status.code(), Some(78), "{too_big:?}");
    let output = String::from_utf8_lossy(&too_big.stderr).into_owned();
    assert!(
        output.contains("body_bytes_max") && output.contains("67108864"),
        "{output}"
    );
}

#[test]
fn edge_134_a_unix_socket_serves_and_its_stale_file_is_replaced() {
    let dir = temporary_dir().expect("a directory");
    let (path, data) = (dir.path().join("socket"), dir.path().join("data"));
    for _ in 0..2 {
        let server = serve_on(&path, &data);
        let mut reply = [0; 15];
        request(&path, b"list-tube-used\r\n", &mut reply).expect("a reply");
        assert_eq!(reply, *b"USING default\r\n");
        drop(server);
        assert!(path.exists(), "the file of a killed server stays behind");
    }

    let other = dir.path().join("other");
    fs::write(&other, "not a socket").expect("a file");
    let mut refused = serve_on(&other, &data);
    let deadline = Instant::now() + TIMEOUT;
    while refused.0.try_wait().expect("a child").is_none() {
        assert!(
            Instant::now() < deadline,
            "it should have refused to replace a file that is no socket"
        );
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(
        fs::read_to_string(&other).expect("the file"),
        "not a socket"
    );
}

/// systemd listens and starts the node at the first connection, which waits until the node serves
/// it (sd_listen_fds(3)).
#[test]
fn a_node_serves_the_socket_that_its_service_manager_listens_on() {
    let dir = temporary_dir().expect("a directory");
    let port = free_base_port().expect("a port");
    let manager = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = manager.local_addr().expect("bound");
    let mut early = TcpStream::connect(address).expect("the manager listens");
    early.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    early
        .write_all(b"list-tube-used\r\n")
        .expect("the write succeeds");

    let socket = OwnedFd::from(manager.try_clone().expect("a descriptor"));
    let child = Command::new("sh")
        .args([
            "-c",
            "exec 3<&0 </dev/null; LISTEN_PID=$$ LISTEN_FDS=1 exec \"$0\" \"$@\"",
            TRELLIS,
        ])
        .args(["serve", "-l", "127.0.0.1", "-p", &port.to_string(), "-b"])
        .arg(dir.path().join("data"))
        .args(["--peer-listen", &format!("127.0.0.1:{}", port + 1)])
        .args(["--admin-listen", &format!("127.0.0.1:{}", port + 2)])
        .stdin(Stdio::from(socket))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let server = KillOnDrop(child.expect("the binary runs"));
    let mut reply = [0; 15];
    early.read_exact(&mut reply).expect("a reply");
    assert_eq!(reply, *b"USING default\r\n");
    assert!(
        TcpStream::connect(("127.0.0.1", port)).is_err(),
        "`listen` and `port` are ignored, as in beanstalkd"
    );

    // The service manager keeps listening, so a drained node cannot refuse connections. It closes
    // them instead.
    let addr = format!("127.0.0.1:{}", port + 2);
    assert!(
        trellis(&["drain", "--now", "--addr", &addr])
            .status
            .success()
    );
    let mut late = TcpStream::connect(address).expect("the manager listens");
    late.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    assert!(
        matches!(late.read(&mut reply), Ok(0) | Err(_)),
        "a drained node closes the connection"
    );
    drop(server);
}

#[test]
fn the_hosts_name_does_not_silently_replace_a_name_that_cannot_be_read() {
    let dir = temporary_dir().expect("a directory");
    // Make the data directory unreadable with a symlink to itself. File permissions would not work
    // if the test runs as root.
    let data = dir.path().join("data");
    std::os::unix::fs::symlink(&data, &data).expect("a link");
    let data = data.to_str().expect("a UTF-8 path");
    for (arguments, code, reports) in [
        (&["check"][..], 78, true),
        (&["check", "--skip-files"], 0, true),
        (&["show"], 0, true),
        (&["check", "--name", "a"], 0, false),
    ] {
        let output = trellis(&[&["config"], arguments, &["--data-dir", data]].concat());
        let errors = String::from_utf8_lossy(&output.stderr);
        let found = (output.status.code(), errors.contains("name cannot be read"));
        assert_eq!(found, (Some(code), reports), "{arguments:?}: {errors}");
    }
}
