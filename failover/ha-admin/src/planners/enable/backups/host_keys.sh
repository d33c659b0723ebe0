#!/bin/sh
# Prints the host's public keys, from its files or else from its own sshd.
# shellcheck disable=SC2086 # its words are the addresses and ports of both ends
set -- ${SSH_CONNECTION-}
{ cat /etc/ssh/ssh_host_*_key.pub; ssh-keyscan -T 20 -p "${4-}" "${3-}" | cut -d' ' -f2-; } 2>/dev/null </dev/null | sed 's/^/key=/'
