#!/bin/sh
# Manages the nodes' key on a backup host that may have nothing but a shell. The caller appends one call.
# KEY is the public key with its comment. GATE is the path of the script that confines it, relative to the home directory.
set -e
umask 077
cd
KEYS=.ssh/authorized_keys

# write_other_keys KEY
write_other_keys() {
    mkdir -p .ssh
    touch "$KEYS"
    grep -vF "$1" "$KEYS" >"$KEYS.new" || [ $? = 1 ]
}

# authorize KEY GATE SCRIPT DIR
authorize() {
    write_other_keys "$1"
    printf %s "$3" >"$2.new"
    mv "$2.new" "$2"
    # The key keeps its earlier directories, so that a rollback finds them usable.
    grep -qsxF -e "$4" "$2.dirs" || printf '%s\n' "$4" >>"$2.dirs"
    line="restrict,command=\"sh $2\" $1"
    if ! grep -qxF "$line" "$KEYS"; then
        # The file may be a link, so it is replaced only if it has an older line for this key.
        if grep -qF "$1" "$KEYS"; then mv "$KEYS.new" "$KEYS"; fi
        printf '\n%s\n' "$line" >>"$KEYS"
    fi
    rm -f "$KEYS.new"
}

# revoke KEY GATE
revoke() {
    write_other_keys "$1"
    cmp -s "$KEYS.new" "$KEYS" || mv "$KEYS.new" "$KEYS"
    rm -f "$KEYS.new" "$2" "$2.dirs"
}
