# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# Runs parts and keeps their results.

parts=()
declare -A tier_of budget_of command_of pid_of
summary=()
declare -A count=([passed]=0 [failed]=0 [skipped]=0)

# define NAME TIER BUDGET COMMAND...
define() {
    parts+=("$1")
    tier_of[$1]=$2
    budget_of[$1]=$3
    printf -v "command_of[$1]" '%q ' "${@:4}"
}

# parts_of TIER...
parts_of() {
    local part
    for part in "${parts[@]}"; do
        [[ " $* " != *" ${tier_of[$part]} "* ]] || echo "$part"
    done
}

selected() {
    [[ " ${selection[*]} " == *" $1 "* ]]
}

# Leaves the exit status and the duration in a file, which also works in the background.
execute() {
    local start=$SECONDS
    eval "${command_of[$1]}"
    echo "$? $((SECONDS - start))" >"$scratch/$1.result"
}

# start_early PART: runs it in the background; `run_part` then waits for it.
start_early() {
    selected "$1" || return 0
    execute "$1" &>"$target/$1.log" &
    pid_of[$1]=$!
}

run_part() {
    local reason status seconds=0 result=skipped
    echo "==> $1: ${command_of[$1]}"
    reason=$(skip_reason "$1")
    if [ -z "$reason" ]; then
        if [ -n "${pid_of[$1]:-}" ]; then
            wait "${pid_of[$1]}"
            cat "$target/$1.log"
        else
            execute "$1"
        fi
        # A part that was killed has no result.
        read -r status seconds <"$scratch/$1.result" || status=1
        result=failed
        [ "$status" != 0 ] || result=passed
        [ "$seconds" -le "${budget_of[$1]}" ] || reason="over its budget"
        [ "${tier_of[$1]}" != deep ] || record "$1" "$result" "$seconds"
    fi
    count[$result]=$((count[$result] + 1))
    summary+=("$(printf '%-17s %5d s of %5d s  %s' "$1" "$seconds" "${budget_of[$1]}" "${result/failed/FAILED}${reason:+, $reason}")")
}

# Fails if a part failed, or if all were skipped.
summarize_parts() {
    printf '%s\n' "" "${summary[@]}" "${count[passed]} passed, ${count[failed]} failed, ${count[skipped]} skipped"
    [ "${count[failed]}" = 0 ] && [ "${count[passed]}" != 0 ]
}
