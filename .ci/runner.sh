# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# Runs parts and keeps their results.

parts=()
declare -A tier_of budget_of command_of pid_of
summary=()
declare -A count=([passed]=0 [failed]=0 [skipped]=0)

# define NAME TIER COMMAND...
define() {
    parts+=("$1")
    tier_of[$1]=$2
    printf -v "command_of[$1]" '%q ' "${@:3}"
}

# define_deep NAME BUDGET COMMAND...
define_deep() {
    define "$1" deep "${@:3}"
    budget_of[$1]=$2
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

# Leaves the exit status and the times in a file, which also works in the background.
execute() {
    local TIMEFORMAT='%0R %0U %0S' result=$scratch/$1.result status errors
    # In a subshell, so that the times do not include other parts that end meanwhile.
    ({ time eval "${command_of[$1]}" 2>&"$errors" {errors}>&-; } {errors}>&2 2>"$result.times")
    status=$?
    echo "$status $(cat "$result.times")" >"$result"
}

# start_in_background PART...: runs those that are selected one after another, in idle time; `run_part` waits for them.
start_in_background() {
    local part lane=()
    for part; do
        ! selected "$part" || lane+=("$part")
    done
    (
        renice -n 19 -p $BASHPID >/dev/null
        for part in "${lane[@]}"; do execute "$part" &>"$target/$part.log"; done
    ) &
    for part in "${lane[@]}"; do pid_of[$part]=$!; done
}

run_part() {
    local reason status seconds=0 user=0 system=0 result=skipped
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
        read -r status seconds user system <"$scratch/$1.result" || status=1
        result=failed
        [ "$status" != 0 ] || result=passed
        if [ "${tier_of[$1]}" = deep ]; then
            [ "$seconds" -le "${budget_of[$1]}" ] || reason="over its budget of ${budget_of[$1]} s"
            record "$1" "$result" "$seconds"
        fi
    fi
    count[$result]=$((count[$result] + 1))
    summary+=("$(printf '%6d %6d  %-17s %s' "$seconds" $((user + system)) "$1" "${result/failed/FAILED}${reason:+, $reason}")")
}

# The builds, tests and scenarios that took most CPU time. All of them remain in the file CHECK_TIMES.
summarize_times() {
    [ -s "$CHECK_TIMES" ] || return 0
    printf '\n==> slowest, in seconds; all are in %s\n%6s %6s\n' "$CHECK_TIMES" wall CPU
    awk '{ printf "%6.0f %6.0f  %-9s %s\n", $1, $2 + $3, $4, $5 }' "$CHECK_TIMES" | sort -k2,2rn |
        awk '++shown[$3] <= 12' | sort -s -k3,3
}

# Where the tests of this run have failed, for a log of which only the end is kept.
summarize_failures() {
    local places
    [ -d "$target/nextest" ] || return 0
    places=$(find "$target/nextest" -name junit.xml -newer "$scratch/begun" -exec \
        grep -hoE '[^ >"]+\.txt:[0-9]+: [^<]{1,300}|panicked at [^ "<]+[0-9]' {} + | sort -u | head)
    [ -z "$places" ] || printf '\n==> failed at\n%s\n' "$places"
}

# summarize_parts [BUDGET]: fails if a part failed, or if all were skipped.
summarize_parts() {
    printf '\n==> parts, in seconds; some ran in parallel\n%6s %6s\n' wall CPU
    printf '%s\n' "${summary[@]}"
    printf '%6d %6s  in all%s\n' "$SECONDS" '' "${1:+, of a budget of $1}"
    echo "${count[passed]} passed, ${count[failed]} failed, ${count[skipped]} skipped"
    [ "${count[failed]}" = 0 ] && [ "${count[passed]}" != 0 ]
}
