#!/bin/sh
# Prepares the test's own network and mount namespaces for machines. Runs in the test's directory.
set -e
mkdir -m 755 machines
mount -t tmpfs -o mode=755 site /run
mkdir -m 755 /run/bin /run/machines
mount --bind machines /run/machines

# The machines' own directories may hide the paths of the programs.
touch /run/bin/beanstalkd /run/bin/trellis
beanstalkd=$(command -v beanstalkd)
mount --bind "$beanstalkd" /run/bin/beanstalkd
# If install.sh has unpacked beanstalkd, the command is a script that expects the package beside its directory.
package=${beanstalkd%/*}/../beanstalkd
if [ -d "$package" ]; then
    mkdir /run/beanstalkd
    mount --bind "$package" /run/beanstalkd
fi
mount --bind trellis /run/bin/trellis
cp "$(dirname "$0")"/stand-ins/* /run/bin

# Without a MAC address of its own, the bridge could change it when a machine is added.
ip link add name site address 02:00:00:00:00:01 type bridge
ip address add 10.0.0.100/16 dev site
ip link set site up
