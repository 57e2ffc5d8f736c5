#!/bin/sh
# Installs missing dependencies on Debian or Ubuntu.
#
#   sh tests/scripts/install.sh rust       a Rust toolchain in the build cache, unless the system has a recent one
#   sh tests/scripts/install.sh build      rust, a C++ compiler, libclang and nc
#   sh tests/scripts/install.sh test       build, and the services and tools that the tests use
#   sh tests/scripts/install.sh clients    test, sqs, the client libraries of six languages, and a browser
#   sh tests/scripts/install.sh sqs        HAProxy and the Python packages of tests/sqs
#   sh tests/scripts/install.sh nextest    build, and the test runner
#   sh tests/scripts/install.sh dashboard  Node.js and the npm packages that check the dashboard
#   sh tests/scripts/install.sh deploy     the tools that check deploy/: promtool, HAProxy, dpkg-dev, Helm, Python packages
#   sh tests/scripts/install.sh package    build, dpkg-dev and Helm
#   sh tests/scripts/install.sh scripts    actionlint and ShellCheck
#   sh tests/scripts/install.sh python     the Python packages of deploy, which include ruff and mypy
#   sh tests/scripts/install.sh memory     Python and the tools that `make memory-check` runs
#   sh tests/scripts/install.sh peers      the servers that `make bench-peers` compares with, where available
#   sh tests/scripts/install.sh managed    the servers that `make bench-managed` uses
#
# It never prompts: it runs apt-get as root or through passwordless sudo. Everything else goes into the build cache. If
# nothing is missing, it makes no network request.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

rust_wanted=1.95
group=${1:-build}

say() { printf '%s\n' "$*" >&2; }
die() { say "install: $*"; exit 1; }

has() { command -v "$1" >/dev/null 2>&1; }
installed() { dpkg-query -W -f='${db:Status-Status}' "$1" 2>/dev/null | grep -qx installed; }

# Prints the packages whose tool is missing. A tool from elsewhere (a Node.js of one's own, say) is as good as Debian's.
missing_tools() {
    for pair in "$@"; do
        has "${pair%%=*}" || printf '%s ' "${pair#*=}"
    done
}

knows_package() { apt-cache show "$1" 2>/dev/null | grep -q '^Package:'; }

apt_install() {
    [ $# -gt 0 ] || return 0
    has apt-get || die "missing: $* (and this system has no apt-get); install them and run again"
    if [ "$(id -u)" = 0 ]; then
        root=
    elif has sudo && sudo -n true 2>/dev/null; then
        root=sudo
    else
        die "missing: $*; run 'sudo apt-get install $*' and try again"
    fi
    say "install: apt-get install $*"
    log=$(mktemp)
    # A fresh system knows no packages before its first update.
    if ! { $root apt-get update && $root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y --no-install-recommends "$@"; } >"$log" 2>&1 </dev/null; then
        tail -n 20 "$log" >&2
        rm -f "$log"
        die "apt-get can't install: $*"
    fi
    rm -f "$log"
}

# True if cargo is there and new enough.
rust_is_new_enough() {
    has cargo && has rustc || return 1
    found=$(rustc --version 2>/dev/null | sed 's/^rustc \([0-9]*\.[0-9]*\).*/\1/')
    [ "$(printf '%s\n%s\n' "$rust_wanted" "$found" | sort -V | head -n 1)" = "$rust_wanted" ]
}

# Runs rustup's installer with its directories in the build cache, so the user's toolchains, default and shell profile
# stay unchanged. RUSTUP_UPDATE_ROOT and RUSTUP_DIST_SERVER select a mirror, as they do for rustup.
install_rust() {
    rust_is_new_enough && return 0
    # shellcheck disable=SC2046
    apt_install $(missing_tools curl=curl) $([ -e /etc/ssl/certs/ca-certificates.crt ] || echo ca-certificates)
    place=$BUILD_CACHE/rust
    host=$(uname -m)-unknown-linux-gnu
    url=${RUSTUP_UPDATE_ROOT:-https://static.rust-lang.org/rustup}/dist/$host/rustup-init
    advice="install Rust $rust_wanted or newer yourself and run this again"
    say "install: Rust $rust_wanted into $place"
    rm -rf "$place"
    mkdir -p "$place"
    for suffix in "" .sha256; do
        curl --fail --silent --show-error --location --proto-redir =https --retry 3 --connect-timeout 30 \
            --output "$place/rustup-init$suffix" "$url$suffix" || die "cannot download $url$suffix; $advice"
    done
    [ "$(sha256sum <"$place/rustup-init" | cut -c 1-64)" = "$(cut -c 1-64 "$place/rustup-init.sha256")" ] ||
        die "$url does not match its checksum"
    chmod +x "$place/rustup-init"
    # The installer's closing text tells the user to change PATH, which does not apply here.
    env -u RUSTUP_TOOLCHAIN RUSTUP_HOME="$place/rustup" CARGO_HOME="$place/cargo" RUSTUP_INIT_SKIP_PATH_CHECK=yes \
        "$place/rustup-init" -y --no-modify-path --default-host "$host" --default-toolchain "$rust_wanted" \
        --profile minimal --component clippy --component rustfmt >/dev/null </dev/null || die "rustup-init failed; $advice"
    # Linked last, so an interrupted installation is never used. Unlike rustup's proxies, these need no RUSTUP_HOME.
    ln -s "rustup/toolchains/$rust_wanted-$host/bin" "$place/bin"
    hash -r
    rust_is_new_enough || die "the toolchain in $place does not run; $advice"
}

install_build() {
    # shellcheck disable=SC2046 # here and below on purpose: one package a word
    apt_install $(missing_tools cc=gcc g++=g++ make=make git=git ar=binutils nc=netcat-openbsd) \
        $(installed libclang-dev || has clang || echo libclang-dev) \
        $([ -e /etc/ssl/certs/ca-certificates.crt ] || echo ca-certificates)
    install_rust
}

# Debian has no cargo-nextest. conda-forge has a binary; without micromamba it is compiled.
install_nextest() {
    version=0.9.132
    place=$BUILD_CACHE/nextest
    cargo-nextest --version 2>/dev/null | grep -qwF "cargo-nextest $version" && return 0
    rm -rf "$place"
    if has micromamba; then
        say "install: micromamba create cargo-nextest $version"
        micromamba create --yes --quiet --prefix "$place" --channel conda-forge "cargo-nextest=$version" >&2 && return 0
    fi
    say "install: cargo install cargo-nextest $version"
    # The runner mostly waits, and an unoptimized build compiles much faster.
    env -u CARGO_TARGET_DIR cargo install --locked --debug --root "$place" "cargo-nextest@$version" >&2 ||
        die "cannot install cargo-nextest $version"
}

install_test() {
    # shellcheck disable=SC2046
    apt_install $(missing_tools \
        beanstalkd=beanstalkd haproxy=haproxy ip=iproute2 iptables=iptables faketime=faketime \
        mkfs.ext4=e2fsprogs curl=curl jq=jq)
    has beanstalkd && has haproxy
}

install_nginx() {
    has nginx || [ -x /usr/sbin/nginx ] || without_services apt_install nginx-light
}

install_clients() {
    # shellcheck disable=SC2046
    apt_install $(missing_tools python3=python3 php=php-cli ruby=ruby node=nodejs npm=npm go=golang-go javac=default-jdk-headless mvn=maven) \
        $(python3 -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv) \
        $(for p in php-pda-pheanstalk ruby-beaneater; do installed "$p" || echo "$p"; done) \
        $(installed php-laravel-framework || ! knows_package php-laravel-framework || echo php-laravel-framework)
    install_nginx
    sh tests/clients/build.sh
    # Ubuntu's package is a mere signpost, so another browser is as good (CHROMIUM says where it is).
    # shellcheck disable=SC2046
    [ -n "${CHROMIUM:-}" ] || has google-chrome || apt_install $(missing_tools chromium=chromium)
    install_dashboard
    install_sqs
}

install_sqs() {
    PATH=$PATH:/usr/sbin
    # shellcheck disable=SC2046
    apt_install $(missing_tools ip=iproute2 unshare=util-linux)
    has haproxy || without_services apt_install haproxy
    install_venv sqs tests/sqs/requirements.txt
}

install_dashboard() {
    # shellcheck disable=SC2046
    apt_install $(missing_tools node=nodejs npm=npm)
    wanted=tests/dashboard/package.json
    place=$BUILD_CACHE/dashboard
    cmp -s $wanted "$place/installed.json" && return 0
    say "install: npm install, as $wanted says"
    mkdir -p "$place"
    cp $wanted "$place/"
    npm install --silent --no-audit --no-fund --no-package-lock --prefix "$place" >&2 || die "npm can't install what $wanted names"
    cp $wanted "$place/installed.json"
}

# The packages would start their services, which nobody asked for: Debian's way to forbid it, for a moment.
without_services() {
    forbid=/usr/sbin/policy-rc.d
    if [ "$(id -u)" = 0 ] && [ ! -e $forbid ]; then
        trap 'rm -f $forbid' EXIT INT TERM
        printf '#!/bin/sh\nexit 101\n' >$forbid
        chmod 755 $forbid
        "$@" && done=0 || done=$?
        rm -f $forbid
        trap - EXIT INT TERM
        return $done
    fi
    "$@"
}

# Debian has no Helm. conda-forge's is quick to get; who has no micromamba compiles that of its makers.
install_helm() {
    version=4.2.0
    has helm || [ -x "$BUILD_CACHE/deploy/bin/helm" ] && return 0
    if has micromamba; then
        say "install: micromamba create kubernetes-helm $version"
        micromamba create --yes --quiet --prefix "$BUILD_CACHE/deploy/helm" --channel conda-forge "kubernetes-helm=$version" >&2 &&
            ln -s ../helm/bin/helm "$BUILD_CACHE/deploy/bin/helm" && return 0
    fi
    has go || apt_install golang-go ca-certificates
    say "install: go install helm $version"
    { go=$(go_of_modules) && GOTOOLCHAIN=auto GOBIN=$BUILD_CACHE/deploy/bin "$go" install "helm.sh/helm/v4/cmd/helm@v$version" >&2; } ||
        die "missing: Helm, which nobody here has; install it (helm.sh) and run again"
}

# install_venv NAME REQUIREMENTS creates a Python environment in the build cache, unless it is up to date.
install_venv() {
    place=$BUILD_CACHE/$1
    cmp -s "$2" "$place/requirements.txt" && "$place/bin/python" -c '' 2>/dev/null && return 0
    # shellcheck disable=SC2046
    apt_install $(missing_tools python3=python3) $(python3 -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv)
    say "install: pip install --requirement $2"
    rm -rf "$place"
    python3 -m venv "$place" && "$place/bin/pip" install --quiet --disable-pip-version-check --requirement "$2" >&2 ||
        die "pip can't install what $2 names"
    cp "$2" "$place/requirements.txt"
}

# The schemas of Kubernetes' objects are a Python package.
install_python() {
    install_venv deploy deploy/tests/requirements.txt
}

install_deploy() {
    # shellcheck disable=SC2046
    without_services apt_install $(missing_tools promtool=prometheus haproxy=haproxy dpkg-shlibdeps=dpkg-dev \
        curl=curl ip=iproute2 nc=netcat-openbsd)
    install_python
    install_helm
}

install_memory() {
    # shellcheck disable=SC2046
    apt_install $(missing_tools python3=python3 ip=iproute2 unshare=util-linux)
}

install_package() {
    install_build
    # shellcheck disable=SC2046
    apt_install $(missing_tools dpkg-shlibdeps=dpkg-dev)
    mkdir -p "$BUILD_CACHE/deploy/bin"
    install_helm
}

# Debian has no actionlint. conda-forge has a binary; without micromamba it is compiled.
install_scripts() {
    # shellcheck disable=SC2046
    apt_install $(missing_tools shellcheck=shellcheck)
    version=1.7.12
    place=$BUILD_CACHE/actionlint
    has actionlint && return 0
    if has micromamba; then
        say "install: micromamba create actionlint $version"
        micromamba create --yes --quiet --prefix "$place" --channel conda-forge "actionlint=$version" >&2 && return 0
    fi
    has go || apt_install golang-go ca-certificates
    say "install: go install actionlint $version"
    { go=$(go_of_modules) && GOTOOLCHAIN=auto GOBIN=$place/bin "$go" install "github.com/rhysd/actionlint/cmd/actionlint@v$version" >&2; } ||
        die "cannot install actionlint $version"
}

# One by one, and none is a must: the benchmark names in one line what it does not find.
install_peers() {
    for pair in beanstalkd=beanstalkd strace=strace redis-server=redis-server etcd=etcd-server rabbitmq-server=rabbitmq-server; do
        has "${pair%%=*}" || [ -x "/usr/sbin/${pair%%=*}" ] ||
            (without_services apt_install "${pair#*=}") || say "install: going on without ${pair#*=}"
    done
    install_nats
}

install_managed() {
    has beanstalkd || without_services apt_install beanstalkd
    install_nginx
    install_nats
}

# Debian's server can't sync before it acknowledges, so it comes as a Go module.
install_nats() {
    nats=v2.15.3
    if ! "$BUILD_CACHE/peers/nats-server" --version 2>/dev/null | grep -qx "nats-server: $nats"; then
        has go || (apt_install golang-go ca-certificates) || true
        say "install: go install nats-server $nats"
        { go=$(go_of_modules) && GOTOOLCHAIN=auto GOBIN=$BUILD_CACHE/peers "$go" install \
            "github.com/nats-io/nats-server/v2@$nats" >&2; } || say "install: going on without NATS"
    fi
}

# Prints a Go that fetches the toolchain which a module asks for. Before 1.21 it did not, but the toolchain is a module
# too; what is to be run in it has to be made so, as newer ones do.
go_of_modules() {
    wanted=go1.26.0
    found=$(go env GOVERSION) || return 1
    if [ "$(printf '%s\n' go1.21 "$found" | sort -V | head -n 1)" = go1.21 ]; then
        echo go
        return 0
    fi
    say "install: go mod download $wanted"
    toolchain=golang.org/toolchain@v0.0.1-$wanted.$(go env GOOS)-$(go env GOARCH)
    dir=$(go mod download -json "$toolchain" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
    [ -n "$dir" ] || return 1
    find "$dir/bin" "$dir/pkg/tool" -type f -exec chmod a+x {} +
    echo "$dir/bin/go"
}

case $group in
    rust) install_rust ;;
    build) install_build ;;
    test) install_build; install_test ;;
    clients) install_build; install_test; install_clients ;;
    sqs) install_sqs ;;
    nextest) install_build; install_nextest ;;
    dashboard) install_dashboard ;;
    deploy) install_deploy ;;
    package) install_package ;;
    scripts) install_scripts ;;
    python) install_python ;;
    memory) install_memory ;;
    peers) install_peers ;;
    managed) install_managed ;;
    *) die "unknown group '$group': rust, build, test, clients, sqs, nextest, dashboard, deploy, package, scripts, python, memory, peers or managed" ;;
esac
