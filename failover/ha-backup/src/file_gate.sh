#!/bin/sh
# The forced command of a key that may only make and read backups. The file $0.dirs lists the directories below which it
# may do so, one level deep. A client begins by sending its own copy of the script below, which is read and ignored.

refuse() {
    printf 'this key is only for backups, %s\n' "$*" >&2
    exit 1
}

IFS= read -r line || refuse "with backup --files"
token=${line%% *}
token=${token#token=}
case $token in '' | *[!0-9a-f]*) refuse "with backup --files" ;; esac
dir=${line#* dir=\'}
dir=${dir%\'}
dir=${dir%/}
is_allowed=
while IFS= read -r parent; do
    case ${dir#"$parent"/} in "$dir" | '' | .* | */*) ;; *) is_allowed=yes ;; esac
done <"$0.dirs"
[ -n "$is_allowed" ] || refuse "in a subdirectory of: $(cat "$0.dirs")"
while [ "$line" != 'serve; exit' ]; do IFS= read -r line || exit; done
