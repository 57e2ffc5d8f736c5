# shellcheck shell=sh
# Sourced by install.sh: gets Debian packages without starting or enabling a service.

say() { printf '%s\n' "$*" >&2; }
die() { say "install: $*"; exit 1; }

has() { command -v "$1" >/dev/null 2>&1; }

# quietly COMMAND... shows the end of the command's output only if it fails.
quietly() {
    output=$("$@" 2>&1 </dev/null) && return 0
    printf '%s\n' "$output" | tail -n 20 >&2
    return 1
}

# apt_install PACKAGE... installs packages as root or through passwordless sudo.
apt_install() {
    [ $# -gt 0 ] || return 0
    has apt-get || die "missing: $* (and this system has no apt-get); install them and run again"
    if [ "$(id -u)" = 0 ]; then
        root=
    elif has sudo && sudo -n true 2>/dev/null; then
        root=sudo
    else
        die "missing packages; install them and try again: sudo apt-get update && sudo apt-get install --no-install-recommends $*"
    fi
    say "install: apt-get install $*"
    # Maintainer scripts start and enable services through these commands. Even PHP's would enable a timer.
    stubs=$(mktemp -d)
    for helper in deb-systemd-helper deb-systemd-invoke invoke-rc.d update-rc.d; do
        ln -s /bin/true "$stubs/$helper"
    done
    # A fresh system knows no packages before its first update. Ubuntu's needrestart would restart running services.
    status=0
    quietly $root apt-get update && quietly $root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install \
        --yes --no-install-recommends -o "DPkg::Path=$stubs:/usr/sbin:/usr/bin:/sbin:/bin" "$@" || status=$?
    rm -rf "$stubs"
    [ $status = 0 ] || die "apt-get cannot install: $*"
}

# Runs apt-get with package lists and downloads of its own, which needs no root.
private_apt() {
    mkdir -p "$BUILD_CACHE/apt/lists/partial" "$BUILD_CACHE/apt/archives/partial"
    quietly apt-get -o "Dir::State::Lists=$BUILD_CACHE/apt/lists" -o "Dir::Cache=$BUILD_CACHE/apt" \
        -o Dir::Cache::Archives=archives -o Debug::NoLocking=true -o "APT::Sandbox::User=$(id -un)" "$@"
}

# unpack PROGRAM PACKAGE puts a server's program on the PATH of cache.sh, unless the system has it. The package and the
# dependencies that the system lacks are extracted into the build cache, so no service, user or port is involved.
unpack() {
    has "$1" && return 0
    has apt-get || { say "install: $1 is missing, and this system has no apt-get"; return 1; }
    say "install: unpacking $2 into the build cache"
    if [ -z "${lists_are_current:-}" ]; then
        private_apt update || return 1
        lists_are_current=yes
    fi
    files=$BUILD_CACHE/servers/$2
    rm -rf "$files" "$BUILD_CACHE/apt/archives"
    private_apt install --yes --download-only --no-install-recommends "$2" || return 1
    mkdir -p "$files" "$BUILD_CACHE/servers/bin"
    for archive in "$BUILD_CACHE"/apt/archives/*.deb; do
        dpkg-deb --extract "$archive" "$files" || return 1
    done
    rm -rf "$BUILD_CACHE/apt/archives"
    for program in "usr/bin/$1" "usr/sbin/$1"; do
        [ -x "$files/$program" ] || continue
        # Written last, so an interrupted installation is never used.
        cat >"$files/wrapper" <<WRAPPER
#!/bin/sh
files=\${0%/*}/../$2
export LD_LIBRARY_PATH="\$files/usr/lib/$(uname -m)-linux-gnu:\$files/lib/$(uname -m)-linux-gnu:\$files/usr/lib"
exec "\$files/$program" "\$@"
WRAPPER
        chmod +x "$files/wrapper"
        mv "$files/wrapper" "$BUILD_CACHE/servers/bin/$1"
        return 0
    done
    say "install: the package $2 has no program $1"
    return 1
}
