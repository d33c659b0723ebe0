#!/bin/sh
# Stands in for systemd on a node. It runs the real units' commands, as root and without dependencies. Timers never fire.
# shellcheck disable=SC2091 # a unit's setting is a command
ACTIVE=/run/systemd/active
WANTS=/etc/systemd/system/multi-user.target.wants

file_of() {
    for file in "/etc/systemd/system/$1" "/usr/lib/systemd/system/$1" "/usr/lib/systemd/system/${1%@*}@.${1##*.}"; do
        [ ! -f "$file" ] || return 0
    done
    echo "Unit $1 not found." >&2
    return 1
}

setting() {
    sed -n "s/^$1=//p" "$file"
}

# Like Restart=always.
supervise() {
    # Go's scheduler spins in a user-mode kernel without this slack.
    case $1 in *etcd*) echo 20000000 >/proc/$$/timerslack_ns ;; esac
    set -a
    # shellcheck disable=SC1090 # it is written at run time
    [ -z "$(setting EnvironmentFile)" ] || . "$(setting EnvironmentFile)"
    while [ -e "$ACTIVE/$1" ]; do
        $(setting ExecStart) &
        echo $! >"/run/systemd/$1.pid"
        wait
        [ ! -e "$ACTIVE/$1" ] || sleep 1
    done
    rm -f "/run/systemd/$1.pid"
}

start() {
    [ ! -e "$ACTIVE/$1" ] || return 0
    : >"$ACTIVE/$1"
    mkdir -p "/run/$(setting RuntimeDirectory)"
    case $1:$(setting Type) in
    *.timer:*) ;;
    *:oneshot) [ ! -e /etc/ha-failover/placement.toml ] || $(setting ExecStart) >>/run/agent.log 2>&1 </dev/null ;;
    *) setsid "$0" supervise "$1" >>/run/agent.log 2>&1 </dev/null & ;;
    esac || return
    [ "$(setting Type)" = notify ] || return 0
    for _ in $(seq 60); do
        ! failover-agent status >/dev/null 2>&1 || return 0
        sleep 1
    done
    return 1
}

stop() {
    [ -e "$ACTIVE/$1" ] || return 0
    rm "$ACTIVE/$1"
    [ -z "$(setting ExecStop)" ] || $(setting ExecStop) >>/run/agent.log 2>&1
    signalled=
    while pid=$(cat "/run/systemd/$1.pid" 2>/dev/null); do
        [ "$pid" = "$signalled" ] || kill "$pid"
        signalled=$pid
        sleep 0.2
    done
}

# The agent asks whether it is stopped or restarted.
stop_job() {
    echo "7 $1 stop running" >/run/systemd/jobs
    stop "$1"
    : >/run/systemd/jobs
}

enabled() {
    for link in "$WANTS"/$1; do [ ! -L "$link" ] || basename "$link"; done
}

verb=$1
shift
case $verb in
boot)
    cat /etc/modules-load.d/*.conf 2>/dev/null | grep '^[a-z]' | xargs -r modprobe -a
    for unit in $(enabled '*-etcd.service') $(enabled '*-boot.service'); do "$0" start "$unit"; done
    [ -z "$(enabled '*-boot.service')" ] || failover boot --retry &
    for unit in $(enabled '*'); do "$0" start "$unit"; done
    exit
    ;;
halt)
    "$0" stop failover-agent
    # shellcheck disable=SC2046 # a list of numbers
    kill $(pidof failover)
    "$0" stop ha-failover-boot
    failover shutdown --system
    exec sync
    ;;
list-units) exec ls "$ACTIVE" ;;
list-jobs) exec cat /run/systemd/jobs ;;
is-system-running) exec echo running ;;
daemon-reload) exit ;;
esac
now=
for unit; do
    case $unit in
    --now) now=1 && continue ;;
    -*) continue ;;
    *.*) ;;
    *) unit=$unit.service ;;
    esac
    file_of "$unit" || exit
    case $verb in
    cat) cat "$file" ;;
    enable) ln -sf "$file" "$WANTS/$unit" && { [ -z "$now" ] || start "$unit"; } ;;
    disable) rm -f "$WANTS/$unit" && { [ -z "$now" ] || stop_job "$unit"; } ;;
    start) start "$unit" ;;
    stop) stop_job "$unit" ;;
    restart | try-restart) if [ "$verb" = restart ] || [ -e "$ACTIVE/$unit" ]; then stop "$unit" && start "$unit"; fi ;;
    supervise) supervise "$unit" ;;
    *) echo "systemctl $verb is not supported here" >&2 && false ;;
    esac || exit
done
