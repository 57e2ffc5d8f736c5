#!/bin/sh
# Builds the image around a program that is there, and runs it as the chart does: no root, a root file system that can't be
# written, no capabilities. Needs root, podman and runc, and no registry: the base image is made of Debian's packages, and
# only here has the name that the Dockerfile asks for.
#
#   sh deploy/tests/image_check.sh BINARY [ARCHIVE]     with ARCHIVE the image is saved there, as `docker load` reads it
set -eu

cd "$(dirname "$0")/../.."
binary=$(realpath "$1") archive=${2:-}
base=gcr.io/distroless/cc-debian13:nonroot
work=$(mktemp -d)
container=trellis-image-check-$$
trap 'podman rm --force --time 0 $container >/dev/null 2>&1; rm -rf "$work"' EXIT
export BUILDAH_ISOLATION=chroot

if ! podman image exists $base; then
    mkdir "$work/packages" "$work/base"
    (cd "$work/packages" && apt-get download libc6 libgcc-s1 libstdc++6 >/dev/null)
    for package in "$work"/packages/*.deb; do dpkg-deb --extract "$package" "$work/base"; done
    rm -rf "$work/base/usr/share" "$work/base/usr/lib/x86_64-linux-gnu/gconv"
    mkdir -p "$work/base/etc"
    echo 'nonroot:x:65532:65532:nonroot:/:/sbin/nologin' >"$work/base/etc/passwd"
    printf 'FROM scratch\nCOPY base /\n' | podman build --quiet --tag $base --file - "$work" >/dev/null
fi

mkdir "$work/program"
install --strip "$binary" "$work/program/trellis"
podman build --quiet --format docker --file deploy/Dockerfile --build-context "build=$work/program" --tag localhost/trellis:check . >/dev/null
echo "size: $(podman image inspect --format '{{.Size}}' localhost/trellis:check | numfmt --to=iec)"

begin=$(date +%s%N)
podman run --detach --name $container --runtime "$(command -v runc)" --ulimit nofile=1024:1024 --ulimit nproc=1000:1000 --network none \
    --read-only --read-only-tmpfs=false --cap-drop all --security-opt no-new-privileges \
    --volume "$container:/var/lib/trellis" localhost/trellis:check >/dev/null
until podman exec $container /trellis health >/dev/null 2>&1; do
    [ "$(podman inspect --format '{{.State.Status}}' $container)" = running ] || { podman logs $container; exit 1; }
    [ $(($(date +%s%N) - begin)) -lt 60000000000 ] || { podman logs $container; echo 'not ready after a minute'; exit 1; }
done
echo "ready after: $((($(date +%s%N) - begin) / 1000000)) ms"
podman exec $container /trellis status | sed -n '1p; /^name/p'
podman stop --time 45 $container >/dev/null
echo "ended with: $(podman inspect --format '{{.State.ExitCode}}' $container)"
podman volume rm --force "$container" >/dev/null 2>&1 || true
[ -z "$archive" ] || podman save --quiet --format docker-archive --output "$archive" localhost/trellis:check
