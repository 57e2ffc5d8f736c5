#!/bin/sh
# Fetches the client libraries that Debian does not package, into the cache, and compiles what must be compiled.
# What is there and unchanged is left alone.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
here=$PWD/tests/clients
cache=$BUILD_CACHE/clients
mkdir -p "$cache"

log=$(mktemp)
trap 'rm -f "$log"' EXIT

# build NAME FILES... : runs build_NAME unless the files are as they were at the last success.
build() {
    name=$1
    shift
    stamp=$(cat "$@" | cksum)
    [ "$(cat "$cache/$name.stamp" 2>/dev/null)" != "$stamp" ] || return 0
    echo "clients: building for $name" >&2
    rm -rf "${cache:?}/$name"
    mkdir -p "$cache/$name"
    if ! "build_$name" >"$log" 2>&1; then
        tail -n 30 "$log" >&2
        echo "clients: $name can't be built; its registry must be reachable once" >&2
        exit 1
    fi
    echo "$stamp" >"$cache/$name.stamp"
}

build_python() {
    python3 -m venv "$cache/python" && "$cache/python/bin/pip" install --quiet --requirement "$here/python/requirements.txt"
}

build_javascript() {
    cp "$here/javascript/package.json" "$cache/javascript/" && npm install --no-audit --no-fund --no-package-lock --prefix "$cache/javascript"
}

build_go() {
    (cd "$here/go" && go build -o "$cache/go/go-beanstalk" . && go build -o "$cache/go/hanging" ./hanging &&
        go vet ./worker ./refusals && go build -o "$cache/go/" ./worker ./refusals)
}

build_java() {
    mvn --batch-mode --quiet --file "$here/java/pom.xml" "-Dtrellis.output=$cache/java" package &&
        javac -Xlint:all -Werror -cp "$cache/java/lib/*" -d "$cache/java/lint" "$here/java/src/main/java/Refusals.java"
}

# PHP and Ruby have nothing to build, so they are only checked.
build_scripts() {
    for file in "$here"/php/*.php "$here"/php/*/*.php; do php -l "$file" || return; done
    ruby -w -c "$here/ruby/worker.rb" && ruby -w -c "$here/ruby/refusals.rb" && ruby -w -c "$here/ruby/backburner.rb"
}

build scripts "$here"/php/*.php "$here"/php/*/*.php "$here/ruby/worker.rb" "$here/ruby/refusals.rb" "$here/ruby/backburner.rb"
build python "$here/python/requirements.txt" .python-version
build javascript "$here/javascript/package.json"
build go "$here"/go/*.* "$here"/go/hanging/* "$here"/go/worker/* "$here"/go/refusals/*
build java "$here/java/pom.xml" "$here"/java/src/main/java/*.java
