#!/bin/sh
# Manages an etcd member on a machine that may have nothing but a shell. The caller appends the calls.
set -eu
PATH=$PATH:/usr/sbin:/sbin
DIR=/etc/ha-failover-etcd
DATA=/var/lib/ha-failover-etcd
UNIT=ha-failover-etcd.service

# Prints a KEY=VALUE line for each fact.
inspect() {
    echo "uid=$(id -u)"
    echo "boot=$(cat /proc/sys/kernel/random/boot_id)"
    echo "kernel=$(grep '^btime' /proc/stat) $(uname -rv)"
    if grep -qsa container= /proc/1/environ || [ -e /run/systemd/container ]; then echo container=; fi
    if id etcd >/dev/null 2>&1; then echo "etcd=$(command -v etcd)"; fi
    etcd --version 2>/dev/null | sed -n 's/^etcd Version: /release=/p'
    if [ -L "/etc/systemd/system/multi-user.target.wants/$UNIT" ]; then echo enabled=; fi
    if [ -d /run/systemd/system ]; then echo systemd=; fi
    if [ -d "$DATA/member/wal" ]; then echo data=; fi
    sed -n 's/^ETCD_INITIAL_CLUSTER=/cluster=/p' "$DIR/etcd.conf" 2>/dev/null || true
    cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | sed -n 's/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) [0-9A-F:]* 0A .*/port=\1/p'
    ip -o address 2>/dev/null | sed -n 's,.* inet6* \([0-9a-f.:]*\).*,address=\1,p'
}

# put FILE GROUP MODE TEXT: replaces a file atomically. printf is built in, so no process list shows the text.
put() {
    mkdir -p "${1%/*}"
    (umask 077 && printf %s "$4" >"$1.new")
    chgrp "$2" "$1.new"
    chmod "$3" "$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

# configure UNIT SETTINGS CA CERTIFICATE KEY. A running etcd reads its certificate for each connection.
configure() {
    umask 022
    put "$DIR/ca.pem" etcd 644 "$3"
    certify "$4" "$5"
    put "$DIR/etcd.conf" etcd 644 "$2"
    put "/etc/systemd/system/$UNIT" root 644 "$1"
    systemctl daemon-reload
}

# trust CA. etcd reads that file only when it starts.
trust() {
    put "$DIR/ca.pem" etcd 644 "$1"
    systemctl restart "$UNIT"
}

# certify CERTIFICATE KEY
certify() {
    put "$DIR/member.pem" etcd 640 "$1$2"
}

start() {
    systemctl enable --quiet --now "$UNIT"
    sync
}

# start_beside URL: a member that joins must list all present ones, including the one that it is to replace.
start_beside() {
    put "$DIR/etcd.conf" etcd 644 "$(sed "s|^ETCD_INITIAL_CLUSTER=.*|&,@replaced=$1|" "$DIR/etcd.conf")
"
    start
}

forget_replaced() {
    put "$DIR/etcd.conf" etcd 644 "$(sed 's|,@replaced=.*||' "$DIR/etcd.conf")
"
}

# A member that loses its data must not vote again under its old identity.
settle() {
    put "$DIR/etcd.conf" etcd 644 "$(sed 's/^\(ETCD_INITIAL_CLUSTER_STATE=\).*/\1existing/' "$DIR/etcd.conf")
"
}

# The directory stays, because it may be a mount point.
empty() {
    if [ -d "$1" ]; then find "$1/" -mindepth 1 -delete; fi
}

erase() {
    if [ -e "/etc/systemd/system/$UNIT" ]; then systemctl disable --quiet --now "$UNIT"; fi
    empty "$DATA"
}

remove() {
    erase
    empty "$DIR"
    rmdir "$DATA" "$DIR" 2>/dev/null || true
    rm -f "/etc/systemd/system/$UNIT"
    systemctl daemon-reload
}

# remove_if_listed NAME=URL...
remove_if_listed() {
    for member; do
        if [ ! -e "$DIR/etcd.conf" ] || grep -qF -- "$member" "$DIR/etcd.conf"; then
            remove
            return
        fi
    done
}
