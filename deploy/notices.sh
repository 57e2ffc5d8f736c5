#!/bin/sh
# Prints the licenses and notices of the third-party code in the binary: the crates, the C and C++ libraries that they bundle, and the
# dashboard's modules. Run it after a build, which downloads the crates.
set -eu

cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cargo tree --locked --package trellis --edges normal,no-proc-macro --prefix none --format '{p} {l}' >"$work/tree"
cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" >"$work/metadata"
grep -o '"manifest_path":"[^"]*"' "$work/metadata" | cut -d '"' -f 4 >"$work/manifests"

# Prints the MIT license without a copyright line.
mit() { sed -n '/^Permission/,$p' LICENSE-MIT; }

echo 'Trellis contains the following third-party software. Where a package offers the GPL or another license, Trellis uses the other.'
echo 'A text that several packages share is printed once.'
sed -e '/^trellis/d' -e 's/ (\*)$//' "$work/tree" | sort -u | while read -r name version license; do
    manifest=$(grep -F "/$name-${version#v}/Cargo.toml" "$work/manifests")
    directory=$(dirname "$manifest")
    printf '\n==== %s %s: %s\n' "$name" "$version" "$license"
    # The pruned directories are not compiled, and have other licenses.
    find "$directory" -regextype egrep -type d -regex '.*/(contrib|examples|programs|tests|range_tree|snappy)' -prune -o \
        -type f -iregex '.*/(licen[cs]e|copying|notice)[^/]*' ! -name '*.rs' -print | sort >"$work/files"
    if [ ! -s "$work/files" ]; then
        case $license in *MIT*) ;; *) echo "notices: $name has no license file, and does not offer the MIT license" >&2; exit 1 ;; esac
        echo "Copyright the authors of $(sed -n 's/^repository = "\(.*\)"$/\1/p' "$manifest")"
        mit
    fi
    while read -r file; do
        label="$name/${file#"$directory"/}" first=$work/$(sha256sum <"$file" | cut -d ' ' -f 1)
        if [ -f "$first" ]; then
            echo "---- $label: see $(cat "$first")"
        else
            echo "$label" >"$first"
            echo "---- $label"
            cat "$file"
        fi
    done <"$work/files"
done
printf "\n==== The Rust standard library: MIT OR Apache-2.0\nCopyright The Rust Project Contributors\n"
mit
printf "\n==== The GNU C++ Library: GPL-3.0-or-later WITH GCC-exception-3.1\nCopyright Free Software Foundation, Inc.\n"
echo 'The exception lets programs that contain this library keep their own license: https://www.gnu.org/licenses/gcc-exception-3.1.html'
printf "\n==== The dashboard's modules\n"
cat crates/http/dashboard/vendor/LICENSES
