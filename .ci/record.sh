# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# The last run of each deep part. Every row names its own commit.

record_file=.ci/deep-record.tsv
checked_commit=$(commit_of_code)

# record PART RESULT SECONDS
record() {
    local kernel=${LAB_KERNEL:+custom}
    [ -z "${FAST_KERNEL:-}" ] || kernel=debian+fast
    {
        flock 9
        {
            awk -v part="$1" '$1 != part' $record_file
            printf '%s\t' "$@" "$checked_commit" "$(date -u +%F)" "${kernel:-debian}"
            nproc
        } >"$scratch/record" && cp "$scratch/record" $record_file
    } 9>"$target/deep-record.lock"
}

# most_overdue PART...: of those that can run here, the first that has never passed, or else the one that passed longest
# ago. Prints nothing if all have passed on this commit.
most_overdue() {
    local part
    for part; do
        # Rows are in the order of their runs.
        awk -v part="$part" -v commit="$checked_commit" '
            $1 == part && $2 == "passed" { row = NR; current = $4 "" == commit && commit !~ /\+$/ }
            END { if (!current) print row + 0, part }' $record_file
    done | sort -sn | while read -r _ part; do
        [ -n "$(skip_reason "$part")" ] || { echo "$part" && break; }
    done
}
