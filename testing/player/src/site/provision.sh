#!/bin/sh
# Runs on a node of a checked cluster after each boot.
ip link add br0 type bridge 2>/dev/null || true
ip link set br0 up
ln -sf "$(command -v backup)" /usr/sbin
cp /run/ssh/sshd_config /etc/ssh/
sed -i -E 's/^Host node([0-9])$/& 10.0.254.\1/' /etc/ssh/ssh_config
printf 'global { usage-count no; }\ninclude "drbd.d/*.res";\n' >/etc/drbd.conf
echo root:100000:65536 | tee /etc/subuid >/etc/subgid
echo notes >/srv/host/notes
for file in /etc/drbd.d/r?.res; do
    [ ! -e "$file" ] || mkdir -p "/srv/$(basename "$file" .res)"
done
mkdir -p /run/service /mnt/vault /etc/network
chmod 777 /run/service
printf 'iface tun0 inet manual\n    up tunnel --password=HUSH-tunnel\n' >/etc/network/interfaces
if [ -b /dev/ubde ]; then
    mount /dev/ubde /mnt/vault 2>/dev/null || { mkfs.btrfs -q /dev/ubde && mount /dev/ubde /mnt/vault; }
fi

# A root file system whose init starts and stops at once.
mkdir -p /run/image && cd /run/image || exit
mkdir -p bin sbin dev proc sys tmp etc mnt data pub
cp /bin/busybox bin/
ln -s busybox bin/sh
echo 'editors:x:4321:' >etc/group
cat >sbin/init <<'END'
#!/bin/sh
trap exit PWR TERM USR1
[ ! -d /mnt/host ] || echo started >>/mnt/host/log
while :; do sleep 1000 & wait; done
END
chmod 755 sbin/init

# Deletes a tree, whatever protects it.
cat >/usr/sbin/discard <<'END'
#!/bin/sh
[ -e "$1" ] || exit 0
find "$1" -maxdepth 4 -inum 256 -type d -exec btrfs property set -f {} ro false ';'
chattr -Rf -i -a "$1"
rm -rf "$1"
END
chmod 755 /usr/sbin/discard
