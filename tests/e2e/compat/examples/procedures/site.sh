#!/bin/sh
# Prepares the test's own network and mount namespaces for machines. Runs in the test's directory.
set -e
mkdir -m 755 machines
mount -t tmpfs -o mode=755 site /run
mkdir -m 755 /run/bin /run/lib /run/machines
mount --bind machines /run/machines

# The users of the machines cannot read the build cache, which has the programs and may have RocksDB.
provide() {
    touch "$2"
    mount --bind "$1" "$2"
}
provide "$(command -v beanstalkd)" /run/bin/beanstalkd
provide trellis /run/lib/trellis
libraries=
for library in $(ldd ./trellis | grep -o '/[^ ]*' | grep -v -e '^/lib' -e '^/usr/'); do
    provide "$library" "/run/lib/${library##*/}"
    libraries="$libraries /run/lib/${library##*/}"
done
printf '#!/bin/sh\nLD_PRELOAD="%s" exec /run/lib/trellis "$@"\n' "$libraries" >/run/bin/trellis
cp "$(dirname "$0")"/stand-ins/* /run/bin
chmod 755 /run/bin/trellis /run/bin/age /run/bin/docker /run/bin/sudo /run/bin/systemctl

ip link add name site type bridge
ip address add 10.0.0.100/16 dev site
ip link set site up
