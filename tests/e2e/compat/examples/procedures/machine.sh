#!/bin/sh
# Creates the machine with the address 10.0.0.NUMBER. Usage: machine.sh NUMBER
set -e
umask 022
ip netns add "machine-$1"
ip link add name "machine-$1" type veth peer name eth0 netns "machine-$1"
ip link set "machine-$1" master site up
ip netns exec "machine-$1" sh -c "ip link set lo up && ip address add 10.0.0.$1/16 dev eth0 && ip link set eth0 up"

mkdir "/run/machines/$1"
cd "/run/machines/$1"
mkdir -p etc/trellis etc/cron.d var/lib var/backups mnt srv
cp -a /etc/alternatives /etc/ld.so.cache etc
printf '%s\n' root:x:0:0::/srv:/bin/sh trellis:x:901:901::/srv:/bin/sh beanstalkd:x:902:902::/srv:/bin/sh \
    trellis-proxy:x:903:903::/srv:/bin/sh >etc/passwd
printf '%s\n' root:x:0: trellis:x:901: beanstalkd:x:902: trellis-proxy:x:903: >etc/group
printf '%032d\n' "$1" >etc/machine-id
echo '127.0.0.1 localhost' >etc/hosts
