# shellcheck shell=sh
# Sourced by install.sh: provides the languages of the tests if the system's versions are too old.

languages=$BUILD_CACHE/languages

# link_programs DIRECTORY PROGRAM... puts only these programs on the PATH of cache.sh, because the directory may also have
# others that would hide those of the system, such as openssl.
link_programs() {
    directory=$1
    shift
    mkdir -p "$languages/bin"
    for program; do ln -sf "$directory/$program" "$languages/bin/"; done
    hash -r
}

# install_from_conda NAME PACKAGE VERSION PROGRAM...
install_from_conda() {
    has micromamba || die "missing: $1 $3 or newer; install it, or put micromamba on the PATH, and run this again"
    prefix=$languages/$2
    rm -rf "$prefix"
    conda_install "$prefix" "$2=$3" || die "cannot install $1 $3"
    shift 3
    link_programs "$prefix/bin" "$@"
}

# is_current_python PROGRAM also requires ensurepip, which Debian packages separately and virtual environments need.
is_current_python() {
    is_at_least "$(cat .python-version)" "$("$1" -c 'import ensurepip, platform; print(platform.python_version())' 2>/dev/null)"
}

install_python() {
    is_current_python python3 || install_from_conda Python python "$(cat .python-version)" python3
}

install_node() {
    wanted=26
    has npm && is_at_least v$wanted "$(node --version 2>/dev/null)" && return 0
    install_from_conda Node.js nodejs $wanted node npm
}

install_java() {
    wanted=25
    is_at_least "javac $wanted" "$(javac --version 2>/dev/null)" && return 0
    install_from_conda Java openjdk $wanted java javac
    # Maven uses this Java from now on, and must still trust the system's CAs, such as that of a mirror.
    [ ! -e /etc/ssl/certs/java/cacerts ] || ln -sf /etc/ssl/certs/java/cacerts "$languages/openjdk/lib/jvm/lib/security/"
}

# Any Maven can download a newer one.
upgrade_maven() {
    wanted=3.10
    release=$wanted.3
    is_at_least $wanted "$(mvn --batch-mode --version 2>/dev/null | sed -n 's/.*Apache Maven \([0-9.]*\).*/\1/p')" && return 0
    say "install: Maven $release into $languages"
    quietly mvn --batch-mode org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
        "-Dartifact=org.apache.maven:apache-maven:$release:tar.gz:bin" "-DoutputDirectory=$languages" &&
        tar --extract --file "$languages/apache-maven-$release-bin.tar.gz" --directory "$languages" || die "cannot install Maven $release"
    link_programs "$languages/apache-maven-$release/bin" mvn
}

# Any Go can download a newer toolchain as a module, whose files are not executable.
install_go() {
    wanted=go1.27
    release=$wanted.5
    has go || apt_install golang-go ca-certificates
    is_at_least $wanted "$(go env GOVERSION)" && return 0
    say "install: go mod download $release"
    toolchain=golang.org/toolchain@v0.0.1-$release.$(go env GOOS)-$(go env GOARCH)
    root=$(go mod download -json "$toolchain" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
    [ -n "$root" ] || die "cannot download $toolchain"
    find "$root/bin" "$root/pkg/tool" -type f -exec chmod a+x {} +
    link_programs "$root/bin" go
}
