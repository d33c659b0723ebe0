#!/bin/sh
# Keeps stream files on a host that has only a POSIX shell. `file_host.rs` sends this script to the standard input of `sh`, after
# setting `token` and `dir`. `session.rs` describes the protocol.
#
# Any failure ends the session: unread input may be a container's data, and must never be taken for a request.

reply() { printf '\n%s %s\n' "${token:?}" "$*"; }

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

# Sets `size`. Some versions of wc would read the whole file.
measure() {
    line=$(ls -dlnL "$1") || exit
    # shellcheck disable=SC2086 # split into fields
    set -- $line
    size=$5
}

containers() {
    cd "$dir" && ls >/dev/null || exit
    set +f
    for name in *; do
        [ ! -d "$name" ] || [ -h "$name" ] || is_foreign "$name" || printf '%s/\n' "$name"
    done
}

is_backup_file() {
    case $1 in
    */*) return 1 ;;
    [0-9]*T*Z*.stream | [0-9]*T*Z.config | [0-9]*T*Z.removed | .[0-9]*T*Z.*.new | restore-test.json) ;;
    *) return 1 ;;
    esac
}

# Whether a directory has files, of which none belongs to a backup.
is_foreign() {
    set -- "$1"/*
    [ -e "$1" ] || return 1
    for file; do
        ! is_backup_file "${file##*/}" || return 1
    done
}

# The arguments are the result of one pattern, which may have matched nothing.
list() {
    if [ -e "$1" ] || [ -h "$1" ]; then ls -dln "$@"; fi
}

# files DIRECTORY WHICH: the lines of `ls -ln` for a container's files. The names of backups that differ only from the last digit
# of the day on make up a period. WHICH is one period, 0 for all, or 1 for only a checksum of the lines of each.
files() {
    cd "$1" && ls >/dev/null || exit
    set +f
    ! is_foreign . || return 0
    list .[0-9]* && list restore-test.json || exit
    if [ "$2" -gt 1 ]; then
        list "$2"?T*
        return
    fi
    period=
    for name in [0-9]*T*; do
        [ "${name%%?T*}" != "$period" ] || continue
        period=${name%%?T*}
        case $2 in
        0) list "$period"?T* || exit ;;
        1) printf '%s %s\n' "$period" "$({ list "$period"?T* | cksum; } 2>/dev/null)" ;;
        esac
    done
}

# heads BYTES FILE...: the start of each file, in the format of head. The client notices what is missing.
heads() {
    bytes=$1
    shift
    if head -c 1 /dev/null >/dev/null 2>&1; then
        head -c "$bytes" "$@" /dev/null
    else
        for name in "$@" /dev/null; do
            printf '\n==> %s <==\n' "$name"
            dd if="$name" bs="$bytes" count=1
        done
    fi 2>/dev/null
}

get() {
    measure "$1"
    reply data "$size"
    cat "$1" || exit
}

begin() {
    final=$1 written=0
    [ ! -h "${1%/*}" ] || fail "${1%/*} is a symbolic link; replace it with a directory"
    [ -d "${1%/*}" ] || mkdir -p "${1%/*}" || exit
    partial=${1%/*}/.${1##*/}.$token.new
    true >"$partial" || exit
}

# Copies exactly $1 bytes of the input. dd may get short blocks from a pipe, but never reads ahead.
append() {
    wanted=$((written + $1))
    while [ "$written" -lt "$wanted" ]; do
        left=$((wanted - written))
        block=$((left < 16384 ? left : 16384))
        said=$({ dd bs="$block" count=$((left / block)) >>"$partial"; } 2>&1) || fail "cannot write $final: $said"
        measure "$partial"
        [ "$size" -gt "$written" ] || fail "cannot write $final: the input ends early"
        written=$size
    done
}

commit() {
    case $final in
    *.stream) [ ! -e "$final" ] ;;
    *) [ ! -d "$final" ] ;;
    esac || fail "$final already exists"
    # Not every sync takes a file, and not every file system flushes a directory.
    [ -n "$flushes" ] || { sync . 2>/dev/null && flushes=files; } || flushes=all
    if [ "$flushes" = files ]; then
        sync "$partial" || exit
    else
        sync 2>/dev/null
    fi
    mv -f "$partial" "$final" || exit
    partial=
    sync "${final%/*}" 2>/dev/null || sync 2>/dev/null
}

# adopt STORE DIRECTORY: moves a container's backups into its DIRECTORY, from the directory STORE beside `dir`.
adopt() {
    from=${dir%/*}/$1/${2##*/}
    if [ -h "$from" ] || [ -h "$2" ]; then fail "$from or $2 is a symbolic link"; fi
    cd "$from" || exit
    set +f
    ! is_foreign . || fail "$from has no backups"
    mkdir -p "$dir" && rm -f [0-9]*T*Z.removed || exit
    has_others=
    for name in * .[!.]* ..?*; do
        { [ ! -e "$name" ] && [ ! -h "$name" ]; } || is_backup_file "$name" || has_others=yes
    done
    if [ ! -e "$2" ] && [ -z "$has_others" ]; then
        mv "$from" "$2"
        return
    fi
    mkdir -p "$2" || exit
    for name in [0-9]*T*Z*.stream [0-9]*T*Z.config; do
        [ ! -e "$name" ] || [ ! -e "$2/$name" ] || fail "$2/$name already exists"
    done
    # In this order, a prune after an interruption takes none of the moved files for a leftover.
    for name in [0-9]*T*Z.stream [0-9]*T*Z.*.stream [0-9]*T*Z.config; do
        [ ! -e "$name" ] || mv "$name" "$2/" || exit
    done
    rm -f restore-test.json
    rmdir "$from" 2>/dev/null || true
}

# Whether a request stays within `dir`, and touches only files of backups. `file_gate.sh` relies on that.
is_confined() {
    case $number in '' | *[!0-9]*) return 1 ;; esac
    case /$path in */.* | /*/*/*) return 1 ;; esac
    # The gate allows all directories beside `dir` that this does.
    [ "$verb" != adopt ] || case $path:$names in :* | *: | *:.* | */*) return 1 ;; *) return 0 ;; esac
    case $verb in begin | get | sum) set -- "${path#*/}" ;; *) set -- ;; esac
    # shellcheck disable=SC2086 # split into words
    for name in "$@" $names; do
        is_backup_file "$name" || return 1
    done
}

# shellcheck disable=SC2086 # `names` are those of snapshots, which have no blanks
serve() {
    set -Cf
    umask 077
    unset BLOCK_SIZE BLOCKSIZE CDPATH CLICOLOR_FORCE LS_BLOCK_SIZE QUOTING_STYLE TIME_STYLE
    export LC_ALL=C
    partial='' flushes=''
    case $dir in /*) ;; *) dir=$PWD/$dir ;; esac
    trap '[ -z "$partial" ] || rm -f "$partial"' EXIT
    trap 'exit 1' HUP PIPE TERM
    reply ok
    while read -r sender verb number path; do
        [ "$sender" = "$token" ] || fail "invalid request"
        path=${path#./} names=''
        path=${path%/.}
        case $verb in adopt | heads | remove) read -r names || exit ;; esac
        is_confined || fail "invalid request"
        path=$dir/$path
        case $verb in containers | files | get) [ -e "$path" ] || { reply absent && continue; } ;; esac
        case $verb in
        containers) (containers) || exit ;;
        files) (files "$path" "$number") || exit ;;
        heads) (cd "$path" && heads "$number" $names) ;;
        get) get "$path" ;;
        remove) (cd "$path" && rm -f $names) || exit ;;
        adopt) (adopt "$names" "$path") || exit ;;
        begin) begin "$path" && continue ;;
        append) append "$number" && continue ;;
        checksum) ! command -v cksum >/dev/null || cksum <"$partial" || exit ;;
        sum) cksum 2>/dev/null <"$path" ;;
        reread) get "$partial" ;;
        commit) commit ;;
        host) uname -n 2>/dev/null ;;
        probe) mkdir -p "${dir%/*}/" && true >"${dir%/*}/.$token" && rm "${dir%/*}/.$token" || exit ;;
        *) fail "unknown request $verb" ;;
        esac
        reply ok
    done
}

# One line, because the shell must not read any more of its input as commands.
serve; exit
