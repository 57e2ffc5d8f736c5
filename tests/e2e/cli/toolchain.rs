//! Tests the installation script behind `make run` and `make test`, with a fake rustup server and a
//! fake `apt-get`.

use std::{
    env::consts::ARCH,
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::{Command, Output},
    thread,
};

use trellis_testkit::{process::temporary_dir, repository_path};

/// A fake `rustup-init`. It writes to the same places as the real one, including `~/.profile`
/// unless it gets `--no-modify-path`.
const INSTALLER: &str = r#"#!/bin/sh
case "$*" in *--no-modify-path*) ;; *) touch "$HOME/.profile" ;; esac
for word; do
    case ${previous:-} in --default-toolchain) version=$word ;; --default-host) host=$word ;; esac
    previous=$word
done
bin=${RUSTUP_HOME:-$HOME/.rustup}/toolchains/$version-$host/bin
mkdir -p "$bin" "${CARGO_HOME:-$HOME/.cargo}/bin"
touch "${CARGO_HOME:-$HOME/.cargo}/bin/rustup"
for tool in cargo rustc; do
    printf '#!/bin/sh\necho %s %s.0 installed\n' $tool "$version" >"$bin/$tool"
    chmod +x "$bin/$tool"
done
"#;

/// Serves `installer` and `checksum` under rustup's paths, and returns the root URL.
fn serve(installer: String, checksum: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let root = format!("http://{}", listener.local_addr().expect("an address"));
    let path = format!("GET /dist/{ARCH}-unknown-linux-gnu/rustup-init");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head[0].strip_prefix(&path) {
                Some(" HTTP/1.1") => (200, installer.as_str()),
                Some(".sha256 HTTP/1.1") => (200, checksum.as_str()),
                _ => (404, ""),
            };
            write!(stream, "HTTP/1.0 {status} -\r\n\r\n{body}").expect("a response");
        }
    });
    root
}

/// Runs a shell command in the checkout, as a user whose home is `home`.
fn shell(home: &Path, server: &str, line: &str) -> Output {
    Command::new("sh")
        .args(["-c", line])
        .current_dir(repository_path("."))
        .env_clear()
        .env("HOME", home)
        .envs([("PATH", "/usr/bin:/bin"), ("INSTALLER", INSTALLER)])
        .envs([
            ("RUSTUP_UPDATE_ROOT", server),
            ("RUSTUP_DIST_SERVER", server),
        ])
        .output()
        .expect("it runs")
}

fn write_script(path: &Path, body: &str) {
    fs::write(path, format!("#!/bin/sh\n{body}\n")).expect("a file");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a file");
}

/// Runs the installation script for the test tiers as user `user_id`, with only a few basic
/// programs on the path and `apt_get` as the script for `apt-get`. The installation must fail.
/// Returns its standard error.
fn install_on_bare_system(user_id: u32, apt_get: &str) -> String {
    let home = temporary_dir().expect("a directory");
    let bin = home.path().join("bin");
    fs::create_dir(&bin).expect("a directory");
    for tool in "awk cat dirname env grep ln mkdir mktemp nproc rm sh sort tail tr uname".split(' ')
    {
        symlink(Path::new("/usr/bin").join(tool), bin.join(tool)).expect("a link");
    }
    write_script(&bin.join("id"), &format!("echo {user_id}"));
    write_script(&bin.join("apt-get"), apt_get);
    let line = "PATH=~/bin sh tests/scripts/install.sh nextest test clients faults";
    let output = shell(home.path(), "", line);
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_non_root_user_gets_one_message_with_all_missing_packages() {
    let errors = install_on_bare_system(1000, "exit 1");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    let packages: Vec<_> = errors.split_whitespace().collect();
    for package in ["g++", "curl", "php-cli", "ruby", "faketime"] {
        assert!(packages.contains(&package), "{package}: {errors}");
    }
    for server in ["beanstalkd", "haproxy", "nginx-light"] {
        assert!(!packages.contains(&server), "{server}: {errors}");
    }
}

#[test]
fn a_non_root_user_goes_on_without_maven() {
    let home = temporary_dir().expect("a directory");
    let bin = home.path().join("bin");
    fs::create_dir(&bin).expect("a directory");
    let basics = "awk cat dirname flock grep head mkdir nproc sed sh sort tr uname";
    for tool in basics.split(' ') {
        symlink(Path::new("/usr/bin").join(tool), bin.join(tool)).expect("a link");
    }
    for tool in "apt-get ar cargo cc clang g++ git make nc rustc".split(' ') {
        write_script(&bin.join(tool), "echo rustc 9.0.0");
    }
    write_script(&bin.join("id"), "echo 1000");
    let output = shell(
        home.path(),
        "",
        "PATH=~/bin sh tests/scripts/install.sh dev",
    );
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    assert!(errors.contains("continuing without Maven"), "{errors}");
}

#[test]
fn another_operating_system_is_told_at_once_what_to_do() {
    let home = temporary_dir().expect("a directory");
    write_script(&home.path().join("uname"), "echo Darwin");
    for target in ["run", "test"] {
        let output = shell(home.path(), "", &format!("PATH=~:$PATH make {target}"));
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{errors}");
        assert!(
            errors.contains("docs/operations/installation.md#docker-compose"),
            "{errors}"
        );
    }
    assert!(!home.path().join(".cache").exists());
}

#[test]
fn the_number_of_compilers_fits_the_memory() {
    let home = temporary_dir().expect("a directory");
    write_script(&home.path().join("nproc"), "echo 16");
    for (memory, profile, jobs) in [
        (r"MemAvailable: 3800000 kB\nmax", "", "3"),
        (r"MemAvailable: 3800000 kB\nmax", "release", "1"),
        (r"MemAvailable: 500000 kB", "", "1"),
        (r"MemAvailable: 64000000 kB\n9223372036854771712", "", ""),
        (r"MemAvailable: 64000000 kB\n2500000000", "", "2"),
    ] {
        let line = format!(
            "PATH=~:$PATH; . tests/scripts/cache.sh; printf '{memory}\\n' | jobs_that_fit {profile}"
        );
        let output = shell(home.path(), "", &line);
        assert_eq!(
            String::from_utf8_lossy(&output.stdout).trim(),
            jobs,
            "{memory} {profile}"
        );
    }
}

#[test]
fn packages_cannot_start_or_enable_a_service() {
    // This fake `apt-get` reports which service commands a package's maintainer script would find
    // disabled. It then fails, which ends the installation.
    let apt_get = r#"[ "$1" = install ] || exit 0
        for word; do case $word in DPkg::Path=*) PATH=${word#*=} ;; esac; done
        for helper in deb-systemd-helper deb-systemd-invoke invoke-rc.d update-rc.d; do
            [ "$(command -v $helper)" -ef /bin/true ] && echo "$helper does nothing"
        done
        exit 1"#;
    let errors = install_on_bare_system(0, apt_get);
    assert_eq!(errors.matches("does nothing").count(), 4, "{errors}");
}

#[test]
fn rust_is_installed_into_the_build_cache_and_nowhere_else() {
    let home = temporary_dir().expect("a directory");
    let home = home.path();
    fs::create_dir_all(home.join(".cargo/bin")).expect("a directory");
    for tool in ["cargo", "rustc"] {
        let path = home.join(".cargo/bin").join(tool);
        write_script(&path, &format!("echo {tool} 1.63.0"));
    }
    let text = |line: &str| String::from_utf8(shell(home, "", line).stdout).expect("text");
    let user_files = || text("find ~ -name .cache -prune -o -print | sort; cat ~/.cargo/bin/*");
    let cargo = || text(". tests/scripts/cache.sh; cargo --version");
    let checksum = text("printf %s \"$INSTALLER\" | sha256sum");
    let install = |server: &str| shell(home, server, "sh tests/scripts/install.sh rust");
    let before = user_files();

    let server = serve(INSTALLER.to_owned(), checksum.clone());
    let corrupt = serve(format!("{INSTALLER}\n"), checksum);
    let missing = format!("{server}/missing");
    for (server, error) in [(&missing, "cannot download"), (&corrupt, "checksum")] {
        let output = install(server);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && errors.contains(error),
            "{errors}"
        );
        assert_eq!(cargo(), "cargo 1.63.0\n");
    }

    // The second run needs no server.
    for server in [&server, &missing] {
        let output = install(server);
        assert!(output.status.success(), "{output:?}");
    }
    let required = env!("CARGO_PKG_RUST_VERSION");
    assert_eq!(cargo(), format!("cargo {required}.0 installed\n"));
    assert_eq!(user_files(), before);
}
