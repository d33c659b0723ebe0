#!/bin/sh
# Describes this machine as lines of `key=value`, and changes nothing. The caller sets `disk`, `bridge` and `witness`.
# It needs only what a minimal Debian has.
PATH=$PATH:/usr/sbin:/sbin
echo "name=$(uname -n)"
echo "user=$(id -u)"
for program in failover failover-agent failover-statusd backup etcd lxc-create; do
    ! command -v "$program" >/dev/null || echo "program=$program"
done
[ ! -s /etc/ha-failover/placement.toml ] && [ ! -d /etc/ha-failover-etcd ] || echo in_cluster=yes
ip -o address show | while read -r _ link _ address _; do echo "address=$link $address"; done
[ -z "${witness-}" ] || ip -o route get "$witness" 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/source=\1/p'
ip -o -4 route show default | sed -n '1s/.*via \([^ ]*\) dev \([^ ]*\).*/gateway=\1\nuplink=\2/p'
ip -o -4 address show dynamic | while read -r _ link _; do echo "dynamic=$link"; done
for link in /sys/class/net/*; do
    [ ! -e "$link/device" ] || [ -e "$link/master" ] || echo "card=${link##*/}"
done
[ ! -d "/sys/class/net/${bridge-}/bridge" ] || echo bridge=yes
for table in /etc/subuid /etc/subgid; do
    grep -qsE '^(root|0):' $table || echo "without_ids=$table"
done
[ ! -e /run/systemd/netif/state ] || echo networkd=yes
if [ -z "${disk-}" ]; then
    :
elif [ ! -b "$disk" ]; then
    lsblk -dpno NAME,SIZE 2>/dev/null | tr -s ' ' | sed 's/^/other_disk=/'
    echo disk=missing
else
    { blkid -p -o value -s TYPE -s PTTYPE "$disk"; lsblk -no MOUNTPOINT "$disk"; } 2>/dev/null | sed '/^$/d; s/^/disk_content=/'
fi
true
