//! Files as people save them, and files that are far too large.

use std::{fs, path::Path};

use super::{Outcome, Shell, binary};

fn save_as_utf16(path: &Path, text: &str) {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(path, bytes).expect("a file");
}

#[test]
fn a_configuration_and_an_access_file_may_be_utf_16() {
    let shell = Shell::new();
    let access = shell.path("access.toml");
    shell.ok("token create ann --rights admin --file access.toml");
    let entry = fs::read_to_string(&access).expect("the file");
    save_as_utf16(&access, &entry);
    let settings = format!("name = 'first'\nadmin_access = '{}'\n", access.display());
    save_as_utf16(&shell.path("trellis.toml"), &settings);
    shell
        .ok("config check --config trellis.toml")
        .expect_exit(0, "first is valid");

    shell.ok("token create bob --rights read --file access.toml");
    let saved = fs::read_to_string(&access).expect("UTF-8");
    assert!(saved.starts_with(&entry.replace('\n', "\r\n")), "{saved}");
    let listed = shell.ok("token list --file access.toml").out;
    assert!(listed.contains("ann") && listed.contains("bob"), "{listed}");
    shell.ok("config check --config trellis.toml");
}

#[test]
fn endless_input_is_refused() {
    let shell = Shell::new();
    shell.ok("queues create mail");
    for line in [
        "queues send mail",
        "queues send mail --raw",
        "queues send mail --lines",
        "queues list --token-file /dev/zero",
        "queues list --api https://127.0.0.1:1 --ca /dev/zero",
        "config check --config /dev/zero",
        "token list --file /dev/zero",
        "apply --file -",
    ] {
        let mut command = shell.command(&binary(), b"");
        command
            .args(line.split(' '))
            .stdin(fs::File::open("/dev/zero").expect("a device"));
        let outcome = Outcome::wait_for(command.spawn().expect("it starts"));
        assert!(
            outcome.code != Some(0) && outcome.err.contains("exceeds the limit"),
            "{line}: {outcome:?}"
        );
    }
}

#[test]
fn the_check_finds_a_damaged_file_of_trusted_certificates() {
    let shell = Shell::new();
    let indented = "  -----BEGIN CERTIFICATE-----\n  AAAA\n  -----END CERTIFICATE-----\n";
    fs::write(shell.path("ca.pem"), indented).expect("a file");
    let mut command = shell.command(&binary(), b"");
    command
        .args(["config", "check"])
        .env("SSL_CERT_FILE", "ca.pem");
    Outcome::wait_for(command.spawn().expect("it starts"))
        .expect_exit(78, "ca.pem is not valid PEM");
}

#[test]
fn a_new_token_never_makes_an_access_file_too_large() {
    let shell = Shell::new();
    let almost_full = "#".repeat((1 << 20) - 10) + "\n";
    fs::write(shell.path("access.toml"), &almost_full).expect("a file");
    let outcome = shell.run("token create ann --rights read --file access.toml", "");
    assert!(
        outcome.code != Some(0) && outcome.err.contains("exceed the limit"),
        "{outcome:?}"
    );
    assert_eq!(
        fs::read_to_string(shell.path("access.toml")).expect("the file"),
        almost_full
    );
}
