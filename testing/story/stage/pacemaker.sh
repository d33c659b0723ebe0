set -e
grep -q haclient /etc/group || echo haclient:x:133: >>/etc/group
grep -q hacluster /etc/passwd || echo hacluster:x:133:133::/var/lib/pacemaker:/bin/false >>/etc/passwd
mkdir -p /var/lib/pacemaker
if ! grep -q ' /var/lib/pacemaker ' /proc/mounts; then
    modprobe ext4
    mount -t ext4 /dev/ubdb /var/lib/pacemaker 2>/dev/null || {
        mkfs.ext4 -q /dev/ubdb
        mount -t ext4 /dev/ubdb /var/lib/pacemaker
    }
fi
mkdir -p /run/crm /run/corosync-qdevice /var/lib/corosync /var/log/pacemaker /usr/lib/ocf/resource.d/ha-failover
for dir in cib pengine blackbox cores; do mkdir -p /var/lib/pacemaker/$dir; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
ln -sf "$failover" /usr/lib/ocf/resource.d/ha-failover/store
