//! Checks the settings that command lines get in the container image, by running `config show` with
//! the variables of the Dockerfile.

use std::{fs, path::Path, process::Command};

use toml::{Table, Value};
use trellis_testkit::{
    process::{clean_command, temporary_dir},
    repository_path,
};

use crate::process::TRELLIS;

fn on_a_machine() -> Command {
    clean_command(Path::new(TRELLIS))
}

fn in_the_image() -> Command {
    let recipe = fs::read_to_string(repository_path("deploy/Dockerfile")).expect("the Dockerfile");
    let variables = recipe.lines().filter_map(|line| line.strip_prefix("ENV "));
    let mut command = on_a_machine();
    command.envs(variables.map(|pair| pair.split_once('=').expect("NAME=VALUE")));
    command
}

fn settings(command: &mut Command, flags: &[&str]) -> Table {
    let output = command.args(["config", "show"]).args(flags).output();
    let output = output.expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    text.parse().expect("TOML")
}

#[test]
fn beanstalkd_flags_leave_the_image_reachable() {
    let flags = ["-p", "11400", "-b", "/data", "-z", "1000000"];
    for flags in [&flags[..], &[]] {
        let mut expected = settings(&mut on_a_machine(), flags);
        let mut found = settings(&mut in_the_image(), flags);
        let listen = found.remove("listen").expect("a listener");
        assert!(listen.to_string().contains("0.0.0.0"), "{listen}");
        expected.remove("listen");
        // Another name or data directory would separate an existing node from its jobs.
        assert_eq!(found, expected);
    }
}

#[test]
fn beanstalkd_flags_need_no_command() {
    let output = in_the_image().args(["-p", "11300", "--help"]).output();
    let output = output.expect("the binary runs");
    let help = String::from_utf8_lossy(&output.stdout);
    assert!(help.contains("trellis serve"), "{output:?}");
}

#[test]
fn the_image_changes_no_listener_that_was_chosen() {
    let directory = temporary_dir().expect("a directory");
    let path = directory.path().join("trellis.toml");
    let file = path.to_str().expect("a path");
    let assert_unchanged = |variables: &[(&str, &str)], flags: &[&str]| {
        let listen = |mut command: Command| -> Value {
            settings(command.envs(variables.iter().copied()), flags)["listen"].clone()
        };
        assert_eq!(listen(in_the_image()), listen(on_a_machine()), "{flags:?}");
    };
    assert_unchanged(&[], &["-l", "127.0.0.2"]);
    assert_unchanged(&[("TRELLIS_LISTEN", "127.0.0.2")], &[]);
    for content in ["", r#"listen = ["127.0.0.2"]"#] {
        fs::write(&path, content).expect("a file");
        assert_unchanged(&[], &["--config", file]);
        assert_unchanged(&[("TRELLIS_CONFIG", file)], &[]);
    }
}

#[test]
fn arguments_do_not_hide_the_node_in_the_volume() {
    const VOLUME: &str = "/var/lib/trellis";
    let read = |path| fs::read_to_string(repository_path(path)).expect("a file of the image");
    let variable = format!("ENV TRELLIS_DATA_DIR_DEFAULT={VOLUME}/node\n");
    assert!(read("deploy/Dockerfile").contains(&variable));
    let image_file = read("deploy/image/etc/trellis/trellis.toml");

    for (existing, with_file, with_flag) in [
        (&[][..], "node", "node"),
        (&["node"], "node", "node"),
        (&["trellis-node"], "trellis-node", "trellis-node"),
        (&["node", "trellis-node"], "node", "trellis-node"),
    ] {
        let directory = temporary_dir().expect("a directory");
        let volume = directory.path().canonicalize().expect("a path");
        let text = image_file.replace(VOLUME, volume.to_str().expect("a path"));
        fs::write(volume.join("image.toml"), text).expect("a file");
        for name in existing {
            let dir = volume.join(name);
            fs::create_dir_all(dir.join("log")).expect("a directory");
            trellis_store::write_local_name(&dir, "container").expect("a file");
        }
        for (flags, expected) in [
            (["--config", "image.toml"], with_file),
            (["-z", "1048576"], with_flag),
            (["-b", "chosen"], "chosen"),
        ] {
            let mut command = in_the_image();
            command.env("TRELLIS_DATA_DIR_DEFAULT", volume.join("node"));
            let found = settings(command.current_dir(&volume), &flags);
            let dir = volume.join(found["data_dir"].as_str().expect("a path"));
            assert_eq!(dir, volume.join(expected), "{existing:?}, {flags:?}");
            if existing.contains(&expected) {
                assert_eq!(found["name"].as_str(), Some("container"), "{flags:?}");
            }
        }
    }
}
