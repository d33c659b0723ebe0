# DRBD's handlers for Pacemaker, instead of ours.
set -e
sed -i 's|fence-peer "[^"]*";|fence-peer "/usr/lib/drbd/crm-fence-peer.sh"; after-resync-target "/usr/lib/drbd/crm-unfence-peer.sh";|' \
    /etc/drbd.conf /etc/drbd.d/*.conf
grep -q crm-fence-peer /etc/drbd.conf /etc/drbd.d/*.conf
mkdir -p /var/lib/drbd /run/drbd /run/lock
