#!/bin/sh
# Describes this machine as lines of `key=value`, and changes nothing. The caller sets `disk` and `witness`.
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
failover --version 2>/dev/null | sed -n '1s/^failover \([^ ]*\).*/release=\1/p'
uplink=$({ ip -o -4 route show default; ip -o -6 route show default; } | sed -n '1s/.* dev \([^ ]*\).*/\1/p')
if [ -n "$uplink" ]; then
    echo "uplink=$uplink"
    # The kernel names no kind for a plain Ethernet card.
    [ "$(cat "/sys/class/net/$uplink/type")" = 1 ] || echo "uplink_kind=tunnel"
    sed -n 's/^DEVTYPE=/uplink_kind=/p' "/sys/class/net/$uplink/uevent"
    state=/run/systemd/netif/links/$(cat "/sys/class/net/$uplink/ifindex")
    file=$(sed -n 's/^NETWORK_FILE=//p' "$state" 2>/dev/null)
    [ -z "$file" ] || sed 's/^/network_line=/' "$file"
    echo
    ! grep -qs '^NETWORK_FILE_DROP_INS="*/' "$state" || echo network_drop_ins=yes
    ! grep -qs "^$uplink=" /run/network/ifstate || grep -HnE '' /etc/network/interfaces /etc/network/interfaces.d/* 2>/dev/null |
        sed -E 's/^([^:]*:[0-9]*:)[[:space:]]*#.*/\1/; s/^/interfaces_line=/'
fi
for link in /sys/class/net/*; do
    [ ! -e "$link/device" ] || [ -e "$link/master" ] || echo "card=${link##*/}"
    [ ! -d "$link/bridge" ] || echo "bridge=${link##*/}"
done
for kind in u g; do
    awk -F: -v kind=$kind '($1 == "root" || $1 == "0") && $2 > 0 && $3 >= 65536 { print "first_" kind "id=" $2; exit }' /etc/sub${kind}id 2>/dev/null
done
nft list chains 2>/dev/null | awk '$1 == "table" { table = $2 " " $3 } $1 == "chain" { chain = $2 } / hook input / { print "input_chain=" table " " chain }'
[ ! -d /run/network ] || echo ifupdown=yes
! command -v brctl >/dev/null || echo bridge_utils=yes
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
