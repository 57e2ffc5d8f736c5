//! Starts a cluster from the example configuration in `docs/operations/three-machines.md`, adapted
//! to run on one machine.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::process::{KillOnDrop, free_base_port, temporary_dir};

use crate::process::TRELLIS;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the first code block of `language` in the page.
fn example(language: &str) -> String {
    let page = Path::new("../../docs/operations/three-machines.md");
    let page = fs::read_to_string(page).expect("the page");
    let (_, block) = page
        .split_once(&format!("```{language}\n"))
        .expect("the block");
    block.split_once("```").expect("its end").0.to_owned()
}

/// Adapts the example to machine `index`, which gets its own loopback address.
fn config_for_machine(index: usize, dir: &Path, port: u16) -> String {
    let own_address = format!("\"127.0.0.{}", index + 1);
    let lines = example("toml");
    let lines = lines.lines().map(|line| match line.split_once(" = ") {
        Some(("name", _)) => format!("name = \"trellis-{index}\""),
        Some(("data_dir", _)) => format!("data_dir = \"{}\"", dir.display()),
        Some(("initial_members", _)) | None => line.replace("=10.0.0.", "=127.0.0."),
        Some(_) => line
            .replace("\"10.0.0.1", &own_address)
            .replace("\"0.0.0.0", &own_address),
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    text.replace(":11301", &format!(":{}", port + 1))
        .replace(":11302", &format!(":{}", port + 2))
        .replace(":11303", &format!(":{}", port + 3))
}

fn exchange(machine: usize, port: u16, text: &str, expected: &str) {
    let address = format!("127.0.0.{}:{port}", machine + 1);
    let mut client = TcpStream::connect(address).expect("a connection");
    client.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    client
        .write_all(text.as_bytes())
        .expect("the write succeeds");
    let mut received = vec![0; expected.len()];
    client.read_exact(&mut received).expect("a reply");
    assert_eq!(String::from_utf8_lossy(&received), expected);
}

#[test]
fn the_documented_three_machine_configuration_forms_a_cluster() {
    let dir = temporary_dir().expect("a directory");
    let port = free_base_port().expect("a port");
    let nodes: Vec<KillOnDrop> = (0..3)
        .map(|index| {
            let file = dir.path().join(format!("{index}.toml"));
            let data = dir.path().join(index.to_string());
            fs::write(&file, config_for_machine(index, &data, port)).expect("a file");
            let child = Command::new(TRELLIS)
                .args(["serve", "-p", &port.to_string(), "--config"])
                .arg(&file)
                .stdin(Stdio::null())
                .stderr(Stdio::null())
                .spawn();
            KillOnDrop(child.expect("the binary runs"))
        })
        .collect();
    let deadline = Instant::now() + TIMEOUT;
    for index in 0..nodes.len() {
        loop {
            let addr = format!("127.0.0.{}:{}", index + 1, port + 2);
            let health = Command::new(TRELLIS)
                .args(["health", "--addr", &addr])
                .output()
                .expect("the binary runs");
            if health.status.success() {
                break;
            }
            assert!(Instant::now() < deadline, "machine {index}: {health:?}");
            thread::sleep(Duration::from_millis(100));
        }
    }
    exchange(1, port, "put 0 0 60 1\r\na\r\n", "INSERTED 1\r\n");
    exchange(2, port, "reserve\r\n", "RESERVED 1 1\r\na\r\n");
}
