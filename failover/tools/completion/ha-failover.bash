# Completion for bash: the program itself says what fits.
_ha_failover() {
    local IFS=$'\n'
    COMPREPLY=($("$1" --complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
    COMPREPLY=("${COMPREPLY[@]%%$'\t'*}")
    if [ "${COMPREPLY[*]}" = :files ]; then
        COMPREPLY=()
        compopt -o default
    fi
}
complete -F _ha_failover failover failover-agent doctor backup
