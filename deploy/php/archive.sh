#!/bin/sh
# Writes the Composer package to DIRECTORY/trellis-php-VERSION.tar.gz. The same files give the same archive, whose
# checksum Composer records in an application's lock file.
#
#   sh deploy/php/archive.sh DIRECTORY
set -eu

root=$(cd "$(dirname "$0")/../.." && pwd)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
grep -qF "\"version\": \"$version\"" "$root/deploy/php/composer.json" ||
    { echo "package: set the version in deploy/php/composer.json to $version, as in Cargo.toml" >&2; exit 1; }
mkdir -p "$1"
tar --create --gzip --format=ustar --sort=name --mtime=2026-01-01T00:00Z --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
    --file="$1/trellis-php-$version.tar.gz" \
    --directory="$root/deploy/php" composer.json config src --directory="$root" LICENSE-APACHE LICENSE-MIT
