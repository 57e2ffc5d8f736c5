#!/bin/sh
# Installs the pinned SQS clients into the build cache. If nothing has changed, it makes no network request.
# It runs none of the clients: they run only inside the tests' network namespace.
set -eu

cd "$(dirname "$0")/../../.."
. tests/scripts/cache.sh
here=$PWD/tests/sqs/tools
cache=$BUILD_CACHE/sqs-tools
mkdir -p "$cache"

awscli=2.36.47
awscli_1=1.46.3
terraform=1.15.5
provider=6.46.0

log=$(mktemp)
trap 'rm -f "$log"' EXIT

die() { printf 'sqs tools: %s\n' "$*" >&2; exit 1; }

# install NAME TOOL INPUT: runs install_NAME, which needs TOOL, unless INPUT is the same as at the last success.
install() {
    stamp=$(printf '%s' "$3" | cksum)
    [ "$(cat "$cache/$1.stamp" 2>/dev/null)" != "$stamp" ] || return 0
    command -v "$2" >/dev/null || die "$2 is needed to install the $1 client; put it on PATH and run again"
    echo "sqs tools: installing $1" >&2
    rm -rf "${cache:?}/$1" "$cache/$1.stamp"
    if ! "install_$1" >"$log" 2>&1 </dev/null; then
        tail -n 30 "$log" >&2
        die "cannot install $1; its registry must be reachable once"
    fi
    echo "$stamp" >"$cache/$1.stamp"
}

conda() {
    prefix=$1
    shift
    micromamba create --yes --quiet --root-prefix "$BUILD_CACHE/micromamba" --prefix "$prefix" \
        --override-channels --channel conda-forge "$@"
}

install_awscli() { conda "$cache/awscli" "awscli=$awscli"; }

install_awscli_1() { python3 -m venv "$cache/awscli_1" && "$cache/awscli_1/bin/pip" install "awscli==$awscli_1"; }

install_terraform() { conda "$cache/terraform" "terraform=$terraform" "terraform-provider-aws=$provider"; }

install_node() {
    mkdir "$cache/node" && cp "$here/node/package.json" "$cache/node/" &&
        npm install --no-audit --no-fund --no-package-lock --ignore-scripts --prefix "$cache/node"
}

install_spring() {
    mvn --batch-mode --quiet --file "$here/spring/pom.xml" "-Dtrellis.output=$cache/spring" package
}

install awscli micromamba "$awscli"
install awscli_1 python3 "$awscli_1"
install terraform micromamba "$terraform $provider"
install node npm "$(cat "$here/node/package.json")"
install spring mvn "$(cat "$here/spring/pom.xml" "$here"/spring/src/main/java/check/* "$here"/spring/src/main/resources/*)"
