#!/bin/sh
# Packages a binary of the version in Cargo.toml. `make package` runs this script.
#
#   sh deploy/package.sh BINARY DIRECTORY
#
# Writes a tar archive, a Debian package, the chart, the Composer package and SHA256SUMS, and builds the image if docker,
# podman or buildah is available. IMAGE_REPOSITORY (default: trellis) names the image and becomes the chart's default.
set -eu
umask 022

cd "$(dirname "$0")/.."
. tests/scripts/cache.sh
binary=$1 out=$2
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
repository=${IMAGE_REPOSITORY:-trellis}
arch=$(dpkg --print-architecture)
say() { printf '%s\n' "$*" >&2; }

case $("$binary" --version) in
    *" $version") ;;
    *) say "package: $binary is $("$binary" --version), and Cargo.toml says $version"; exit 1 ;;
esac
case $repository in
    *[!a-z0-9._/:-]*) say "package: IMAGE_REPOSITORY must be a lowercase image name, such as registry.example/trellis"; exit 1 ;;
esac
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The program
root=$work/root
install -D --strip "$binary" "$root/usr/bin/trellis"
install -d "$work/program"
cp "$root/usr/bin/trellis" LICENSE-MIT LICENSE-APACHE "$work/program"
sh deploy/notices.sh >"$work/program/THIRD-PARTY-NOTICES"
tar --create --gzip --owner=0 --group=0 --file="$out/trellis-$version-linux-$arch.tar.gz" --directory="$work/program" \
    trellis LICENSE-MIT LICENSE-APACHE THIRD-PARTY-NOTICES

# The Debian package
install -D -m 644 deploy/debian/trellis.service "$root/usr/lib/systemd/system/trellis.service"
install -D -m 644 deploy/debian/trellis.toml "$root/usr/share/doc/trellis/examples/trellis.toml"
install -D -m 644 deploy/debian/trellis-proxy.service "$root/usr/lib/systemd/system/trellis-proxy.service"
install -D -m 644 deploy/debian/proxy.env "$root/usr/share/doc/trellis/examples/proxy.env"
cat LICENSE-MIT LICENSE-APACHE "$work/program/THIRD-PARTY-NOTICES" >"$root/usr/share/doc/trellis/copyright"
install -d "$root/etc/trellis" "$root/usr/share/man/man1" "$root/usr/share/bash-completion/completions" \
    "$root/usr/share/zsh/vendor-completions" "$root/usr/share/fish/vendor_completions.d" "$root/DEBIAN"
"$binary" man "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*
"$binary" completions bash >"$root/usr/share/bash-completion/completions/trellis"
"$binary" completions zsh >"$root/usr/share/zsh/vendor-completions/_trellis"
"$binary" completions fish >"$root/usr/share/fish/vendor_completions.d/trellis.fish"
install -D -m 644 deploy/debian/needrestart.conf "$root/etc/needrestart/conf.d/trellis.conf"
echo /etc/needrestart/conf.d/trellis.conf >"$root/DEBIAN/conffiles"
install -m 755 deploy/debian/postinst deploy/debian/prerm deploy/debian/postrm "$root/DEBIAN/"
# dpkg-shlibdeps lists the required libraries, and needs a source package's control file.
mkdir "$work/debian"
printf 'Source: trellis\n\nPackage: trellis\nArchitecture: any\n' >"$work/debian/control"
# The servers have the distribution's libraries, even if this machine prefers those of another compiler.
libraries=/usr/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
needs=$(cd "$work" && LC_ALL=C dpkg-shlibdeps -l"$libraries" -O root/usr/bin/trellis 2>shlibdeps.log | sed -n 's/^shlibs:Depends=//p')
# A missing symbol is only a warning, although the binary would not start.
if [ -z "$needs" ] || grep -q -e 'unresolvable reference' -e 'found in none' "$work/shlibdeps.log"; then
    cat "$work/shlibdeps.log" >&2
    say "package: $binary does not run with the libraries of this distribution"
    exit 1
fi
cat >"$root/DEBIAN/control" <<CONTROL
Package: trellis
Version: $version
Architecture: $arch
Maintainer: The Trellis developers <trellis@localhost>
Installed-Size: $(du -sk "$root" | cut -f 1)
Depends: $needs, adduser, ca-certificates, init-system-helpers
Section: net
Priority: optional
Description: replicated, highly available beanstalkd
 Three or five equal nodes keep one work queue. Each accepts ordinary beanstalkd
 clients, and a job that was acknowledged is on the disks of a majority.
CONTROL
dpkg-deb --root-owner-group --build "$root" "$out/trellis_${version}_$arch.deb" >/dev/null

# The chart
cp -R deploy/chart/trellis "$work/chart"
cat LICENSE-MIT LICENSE-APACHE >"$work/chart/LICENSE"
sed -i "/^image:/,/^[^ ]/s|^  repository: .*|  repository: $repository|" "$work/chart/values.yaml"
grep -qxF "  repository: $repository" "$work/chart/values.yaml" || { say "package: values.yaml has no image.repository"; exit 1; }
PATH=$PATH:$BUILD_CACHE/deploy/bin helm package "$work/chart" --version "$version" --app-version "$version" --destination "$out" >/dev/null

# The Composer package
sh deploy/php/archive.sh "$out"

(cd "$out" && sha256sum "trellis-$version-linux-$arch.tar.gz" "trellis_${version}_$arch.deb" "trellis-$version.tgz" \
    "trellis-php-$version.tar.gz" >SHA256SUMS)

# The image
for engine in docker podman buildah; do
    $engine info >/dev/null 2>&1 || continue
    [ $engine = docker ] && format= || format='--format docker'
    # shellcheck disable=SC2086 # no word or two
    $engine build --quiet $format --file deploy/Dockerfile --build-context "build=$work/program" --build-arg "VERSION=$version" \
        --build-arg "REVISION=$(git rev-parse HEAD)" --tag "$repository:$version" . >/dev/null && image=$repository:$version && break
    say "package: $engine failed to build the image; the other packages are complete"
done
ls -sh "$out" >&2
say "image: ${image:-not built (needs docker, podman or buildah)}"
