#!/bin/sh
# Installs missing dependencies on Debian or Ubuntu.
#
#   sh tests/scripts/install.sh GROUP...
#
#   rust       a Rust toolchain in the build cache, unless the system has a recent one
#   build      rust, a C++ compiler, libclang, Git and nc
#   dev        build, and Maven if it can be installed, so that unoptimized builds download RocksDB
#   nextest    dev, and the test runner
#   test       dev, curl, beanstalkd and HAProxy
#   faults     test, tolerance, and the tools that inject network, clock and disk faults
#   soak       faults, and QEMU for older processors
#   clients    test, sqs, dashboard, nginx, the client libraries of six languages, and a browser
#   frameworks clients, Supervisor, and current versions of PHP, Laravel and Symfony; fails without micromamba
#   sqs        HAProxy and the Python packages of tests/sqs
#   sqs-tools  sqs, npm and Maven, for the further clients of `tests/run sqs`; fails without micromamba
#   dashboard  Node.js and the npm packages that check the dashboard
#   php        PHP, PHP_CodeSniffer, PHPMD and PHPUnit, which check deploy/php
#   deploy     python, and the tools that check deploy/: promtool, HAProxy, dpkg-dev and Helm
#   package    build, dpkg-dev and Helm
#   docs       Python and mdBook
#   scripts    actionlint and ShellCheck
#   python     the Python packages of deploy, which include ruff and mypy
#   memory     Python and the tools that `tests/run memory` runs
#   tolerance  Python and the tools that `tests/run tolerance` runs
#   peers      the servers that `tests/run bench-peers` compares with, where available
#   managed    the servers that `tests/run bench-managed` uses
#
# Python, Node.js and Java come from conda-forge if those of the system are too old. Without micromamba, that fails.
#
# It never prompts, and starts or enables no service. It first installs the Debian packages of all groups in one step, as
# root or through passwordless sudo. Everything else, including servers, goes into the build cache. If nothing is missing,
# it makes no network request.
set -eu

system=$(uname -s)
if [ "$system" != Linux ]; then
    echo "Trellis builds only on Linux, and this is $system. To run it here, use Docker Compose: see docs/operations/installation.md#docker-compose." >&2
    echo "To build or test it, use a Debian or Ubuntu container or virtual machine, such as WSL 2 on Windows." >&2
    exit 1
fi

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
. tests/scripts/packages.sh
. tests/scripts/languages.sh

rust_wanted=1.100
mdbook_wanted=0.5.2

installed() { dpkg-query -W -f='${db:Status-Status}' "$1" 2>/dev/null | grep -qx installed; }

# Prints the packages whose tool is missing. A tool from elsewhere (a PHP of one's own, say) is as good as Debian's.
missing_tools() {
    for pair in "$@"; do
        has "${pair%%=*}" || echo "${pair#*=}"
    done
}

# missing_if_available PACKAGE is for a package that Debian has, but some releases of Ubuntu lack. On a fresh system, apt
# knows no package yet, so it is not asked on Debian.
missing_if_available() {
    installed "$1" && return 0
    if grep -qx ID=debian /etc/os-release || apt-cache show "$1" 2>/dev/null | grep -q '^Package:'; then
        echo "$1"
    fi
}

# missing_go_for PROGRAM: without micromamba, a missing program is compiled with Go.
missing_go_for() {
    has "$1" || has micromamba || has go || echo golang-go ca-certificates
}

# Prints a group and the groups that it includes, in the order of their installation.
expand() {
    case $1 in
        build) expand rust ;;
        dev | package) expand build ;;
        nextest | test) expand dev ;;
        faults) expand test; expand tolerance ;;
        soak) expand faults ;;
        clients) expand test; expand sqs; expand dashboard ;;
        frameworks)
            has micromamba || die "a current PHP comes from conda-forge: put micromamba on the PATH"
            expand clients
            ;;
        sqs-tools)
            has micromamba || die "the AWS CLI and Terraform come from conda-forge: put micromamba on the PATH"
            expand sqs
            ;;
        deploy) expand python ;;
        docs) has_mdbook || has micromamba || expand build ;;
        rust | sqs | dashboard | php | scripts | python | memory | tolerance | peers | managed) ;;
        *) die "unknown group '$1'; the groups are listed at the top of tests/scripts/install.sh" ;;
    esac
    echo "$1"
}

# Prints the Debian packages that a group needs and the system lacks.
missing_packages() {
    case $1 in
        rust)
            rust_is_new_enough || missing_tools curl=curl
            # Other distributions keep their certificates elsewhere.
            [ -e /etc/ssl/certs/ca-certificates.crt ] || ! has apt-get || echo ca-certificates
            ;;
        build)
            missing_tools cc=gcc g++=g++ make=make git=git ar=binutils nc=netcat-openbsd
            installed libclang-dev || has clang || echo libclang-dev
            ;;
        test) missing_tools curl=curl openssl=openssl ;;
        faults) missing_tools ip=iproute2 iptables=iptables faketime=faketime mkfs.ext4=e2fsprogs unshare=util-linux ;;
        soak) missing_tools qemu-x86_64=qemu-user ;;
        clients)
            missing_tools php=php-cli ruby=ruby go=golang-go mvn=maven jq=jq
            for package in php-pda-pheanstalk php-symfony-beanstalkd-messenger ruby-beaneater; do installed $package || echo $package; done
            missing_if_available php-laravel-framework
            if grep -qx ID=debian /etc/os-release; then browser=chromium-headless-shell; else browser=chromium; fi
            # Ubuntu's package only points to a snap, so another browser is as good (CHROMIUM says where it is).
            [ -n "${CHROMIUM:-}" ] || has google-chrome || missing_tools "$browser=$browser"
            ;;
        frameworks)
            missing_tools supervisord=supervisor
            installed debian-archive-keyring || echo debian-archive-keyring
            ;;
        sqs) missing_tools ip=iproute2 unshare=util-linux ;;
        sqs-tools)
            missing_tools mvn=maven
            installed python3-boto3 || echo python3-boto3
            missing_if_available awscli
            ;;
        php)
            missing_tools php=php-cli phpunit=phpunit
            php --ri curl >/dev/null 2>&1 || echo php-curl
            ;;
        deploy)
            missing_tools dpkg-shlibdeps=dpkg-dev curl=curl ip=iproute2 nc=netcat-openbsd
            has_helm || missing_go_for helm
            ;;
        package) missing_tools dpkg-shlibdeps=dpkg-dev; has_helm || missing_go_for helm ;;
        scripts) missing_tools shellcheck=shellcheck; missing_go_for actionlint ;;
        memory) missing_tools ip=iproute2 unshare=util-linux ;;
        tolerance) missing_tools ip=iproute2 iptables=iptables openssl=openssl unshare=util-linux ;;
    esac
}

# Installs what a group keeps in the build cache.
install_into_cache() {
    case $1 in
        rust) install_rust ;;
        dev) install_maven ;;
        nextest) install_nextest ;;
        test) unpack beanstalkd beanstalkd; unpack haproxy haproxy ;;
        clients) unpack nginx nginx-light; install_go; install_java; upgrade_maven; sh tests/clients/build.sh ;;
        frameworks) install_frameworks ;;
        faults) unpack promtool prometheus ;;
        sqs) unpack haproxy haproxy; install_venv sqs tests/sqs/requirements.txt; install_query_model ;;
        sqs-tools) install_node; install_java; upgrade_maven ;;
        dashboard) install_node; install_dashboard ;;
        php) install_php_linters ;;
        deploy) unpack promtool prometheus; unpack haproxy haproxy; install_helm ;;
        package) install_helm ;;
        docs) install_python; install_mdbook ;;
        scripts) install_actionlint ;;
        # The schemas of Kubernetes' objects are a Python package.
        python) install_venv deploy deploy/tests/requirements.txt ;;
        memory | tolerance) install_python ;;
        peers) install_peers ;;
        managed) unpack beanstalkd beanstalkd; unpack nginx nginx-light; install_nats ;;
    esac
}

# conda_install PREFIX PACKAGE fails if micromamba is missing.
conda_install() {
    has micromamba || return 1
    say "install: micromamba create $2"
    micromamba create --yes --quiet --root-prefix "$BUILD_CACHE/micromamba" --prefix "$1" \
        --override-channels --channel conda-forge "$2" >&2
}

# is_at_least WANTED FOUND compares two versions. An empty one is older than any other.
is_at_least() { [ "$(printf '%s\n%s\n' "$1" "$2" | sort -V | head -n 1)" = "$1" ]; }

# True if cargo is there and new enough.
rust_is_new_enough() {
    has cargo && has rustc || return 1
    is_at_least "$rust_wanted" "$(rustc --version 2>/dev/null | sed 's/^rustc \([0-9]*\.[0-9]*\).*/\1/')"
}

# Runs rustup's installer with its directories in the build cache, so the user's toolchains, default and shell profile
# stay unchanged. RUSTUP_UPDATE_ROOT and RUSTUP_DIST_SERVER select a mirror, as they do for rustup.
install_rust() {
    rust_is_new_enough && return 0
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

# Maven only saves time, so a user without root goes on without it. It is not needed once the cache has a RocksDB.
install_maven() {
    has mvn && return 0
    for library in "$BUILD_CACHE"/rocksdb/*/maven/librocksdb.so "$BUILD_CACHE"/rocksdb/*/*/librocksdb.a; do
        [ ! -e "$library" ] || return 0
    done
    (apt_install maven) || say "install: continuing without Maven; the first build compiles RocksDB instead of downloading it"
}

# Debian has no cargo-nextest. conda-forge has a binary; without micromamba it is compiled.
install_nextest() {
    version=0.9.132
    place=$BUILD_CACHE/nextest
    is_at_least $version "$(cargo-nextest --version 2>/dev/null | sed -n 's/^cargo-nextest \([0-9.]*\).*/\1/p')" && return 0
    rm -rf "$place"
    conda_install "$place" "cargo-nextest=$version" && return 0
    say "install: cargo install cargo-nextest $version"
    # The runner mostly waits, and an unoptimized build compiles much faster. So does one that cannot update itself.
    env -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=0 cargo install --locked --debug --no-default-features --features default-no-update \
        --root "$place" "cargo-nextest@$version" >&2 || die "cannot install cargo-nextest $version"
}

has_mdbook() { is_at_least $mdbook_wanted "$(mdbook --version 2>/dev/null | sed 's/^mdbook v//')"; }

# Debian 12 has no mdBook. conda-forge has a binary; without micromamba it is compiled.
install_mdbook() {
    place=$BUILD_CACHE/mdbook
    has_mdbook && return 0
    rm -rf "$place"
    conda_install "$place" "mdbook=$mdbook_wanted" && return 0
    say "install: cargo install mdbook $mdbook_wanted"
    env -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=0 cargo install --locked --debug --root "$place" "mdbook@$mdbook_wanted" >&2 ||
        die "cannot install mdBook $mdbook_wanted"
}

install_dashboard() {
    wanted=tests/dashboard/package.json
    place=$BUILD_CACHE/dashboard
    cmp -s $wanted "$place/installed.json" && return 0
    say "install: npm install, as $wanted says"
    mkdir -p "$place"
    cp $wanted "$place/"
    npm install --silent --no-audit --no-fund --no-package-lock --prefix "$place" >&2 || die "npm can't install what $wanted names"
    cp $wanted "$place/installed.json"
}

# Not every release of Debian has these, and `tests/run check-php` requires them only in CI.
install_php_linters() {
    for package in $(missing_tools phpcs=php-codesniffer phpmd=phpmd); do
        (apt_install "$package") || say "install: continuing without $package"
    done
}

# Unpacks the PHP libraries of Debian's testing suite, and creates a `php` that uses them. The system's packages and apt
# sources stay unchanged. That suite changes, so CI uses the system's versions instead.
install_frameworks() {
    place=$BUILD_CACHE/frameworks
    libraries=$place/usr/share/php
    if ! "$place/bin/php" -r 'require "Composer/autoload.php";' >/dev/null 2>&1; then
        say "install: unpacking Laravel, Symfony and Pheanstalk from Debian forky into the build cache"
        rm -rf "$place"
        mkdir -p "$place/bin" "$place/apt/lists/partial" "$place/apt/archives/partial"
        # shellcheck disable=SC2016 # apt expands this variable
        mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | head -n 1)
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${mirror:-http://deb.debian.org/debian} forky main" \
            >"$place/apt/sources.list"
        set -- -o "Dir::Etc::SourceList=$place/apt/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State::status=/dev/null \
            -o "Dir::State::Lists=$place/apt/lists" -o "Dir::Cache=$place/apt"
        private_apt "$@" update && private_apt "$@" install --yes --download-only --no-install-recommends composer \
            php-laravel-framework php-pda-pheanstalk php-symfony-beanstalkd-messenger php-symfony-framework-bundle \
            php-symfony-console php-symfony-yaml php-symfony-serializer php-symfony-property-access || die "apt-get cannot download the frameworks"
        for archive in "$place"/apt/archives/php-*.deb "$place"/apt/archives/composer_*.deb "$place"/apt/archives/jsonlint_*.deb; do
            dpkg-deb --extract "$archive" "$place"
        done
        for package in php-laravel-framework php-symfony-messenger php-pda-pheanstalk; do
            dpkg-deb --show "$place/apt/archives/${package}_"*.deb
        done >"$place/versions"
        rm -rf "$place/apt"
        # Debian's autoloaders contain absolute paths, and Laravel looks for its defaults above its own directory.
        grep -rlZ /usr/share/php "$libraries" | xargs -0 sed -i "s#/usr/share/php#$libraries#g"
        ln -s php/Illuminate/config "$place/usr/share/config"
        conda_install "$place/conda" php=8.5 || die "cannot install PHP"
        printf '#!/bin/sh\nexec "%s" -d "include_path=.:%s" "$@"\n' "$place/conda/bin/php" "$libraries" >"$place/wrapper"
        chmod +x "$place/wrapper"
        # Written last, so an interrupted installation is never used.
        mv "$place/wrapper" "$place/bin/php"
    fi
    say "PHP $("$place/bin/php" -r 'echo PHP_VERSION;'), $(tr '\t' ' ' <"$place/versions" | paste -sd , | sed 's/,/, /g')"
}

has_helm() { has helm || [ -x "$BUILD_CACHE/deploy/bin/helm" ]; }

# Debian has no Helm. conda-forge's is quick to get; who has no micromamba compiles that of its makers.
install_helm() {
    version=4.2.0
    has_helm && return 0
    mkdir -p "$BUILD_CACHE/deploy/bin"
    conda_install "$BUILD_CACHE/deploy/helm" "kubernetes-helm=$version" &&
        ln -s ../helm/bin/helm "$BUILD_CACHE/deploy/bin/helm" && return 0
    install_go
    say "install: go install helm $version"
    GOBIN=$BUILD_CACHE/deploy/bin go install "helm.sh/helm/v4/cmd/helm@v$version" >&2 ||
        die "missing: Helm, which nobody here has; install it (helm.sh) and run again"
}

# install_venv NAME REQUIREMENTS creates a Python environment in the build cache, unless it is up to date.
install_venv() {
    install_python
    place=$BUILD_CACHE/$1
    cmp -s "$2" "$place/requirements.txt" && is_current_python "$place/bin/python" && return 0
    say "install: pip install --requirement $2"
    rm -rf "$place"
    python3 -m venv "$place" && "$place/bin/pip" install --quiet --disable-pip-version-check --requirement "$2" >&2 ||
        die "pip can't install what $2 names"
    cp "$2" "$place/requirements.txt"
}

# With the service model of this botocore release in AWS_DATA_PATH, a current boto3 speaks the Query protocol of SQS.
install_query_model() {
    place=$BUILD_CACHE/sqs/query
    model=sqs/2012-11-05
    [ ! -d "$place/$model" ] || return 0
    say "install: pip install botocore==1.34.46"
    rm -rf "$place"
    "$BUILD_CACHE/sqs/bin/pip" install --quiet --disable-pip-version-check --no-deps --target "$place/package" botocore==1.34.46 >&2 ||
        die "pip can't install botocore 1.34.46"
    mkdir "$place/sqs" && mv "$place/package/botocore/data/$model" "$place/sqs/" && rm -rf "$place/package"
}

# Debian has no actionlint. conda-forge has a binary; without micromamba it is compiled.
install_actionlint() {
    version=1.7.12
    place=$BUILD_CACHE/actionlint
    has actionlint && return 0
    conda_install "$place" "actionlint=$version" && return 0
    install_go
    say "install: go install actionlint $version"
    GOBIN=$place/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$version" >&2 || die "cannot install actionlint $version"
}

# None is required: the benchmark names in one line what it does not find.
install_peers() {
    for pair in beanstalkd=beanstalkd strace=strace redis-server=redis-server etcd=etcd-server; do
        unpack "${pair%%=*}" "${pair#*=}" || say "install: continuing without ${pair#*=}"
    done
    # RabbitMQ and Erlang work only at their installed paths.
    has rabbitmq-server || (apt_install rabbitmq-server) || say "install: continuing without rabbitmq-server"
    install_nats
}

# Debian's server can't sync before it acknowledges, so it comes as a Go module.
install_nats() {
    nats=v2.15.4
    if ! "$BUILD_CACHE/peers/nats-server" --version 2>/dev/null | grep -qx "nats-server: $nats"; then
        say "install: go install nats-server $nats"
        (install_go && GOBIN=$BUILD_CACHE/peers go install "github.com/nats-io/nats-server/v2@$nats" >&2) ||
            say "install: going on without NATS"
    fi
}

[ $# -gt 0 ] || set -- build
groups=$(for group; do expand "$group"; done)
groups=$(printf '%s\n' "$groups" | awk '!seen[$0]++')
# shellcheck disable=SC2046 # one package per word
apt_install $(for group in $groups; do missing_packages "$group"; done | tr ' ' '\n' | sort -u)
# Other commands may be installing into the same cache.
exec 9>"$BUILD_CACHE/install.lock"
flock 9
for group in $groups; do
    install_into_cache "$group" 9>&-
done
