# shellcheck shell=bash
# Runs, schedules and reports the steps of `.ci/run`.

results=$(mktemp -d)
export MILLRACE_SKIPS=$results/skips
mkdir "$MILLRACE_SKIPS"
touch "$results/summary" "$results/failures"
queues=()
finish() {
    local group
    for group in "${queues[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    rm -rf "$results"
}
trap finish EXIT

# Prints the lines of a failed step's output that name the cause.
excerpt() {
    if grep -q '^---- .* stdout ----$' "$1"; then
        grep -A3 --no-group-separator "^thread '.*panicked at" "$1" | grep -v '^note: run with\|^$' | sed -n 1,14p
        grep '^test .* FAILED$' "$1" | sed -n 1,8p
    else
        grep -E '\bFAIL(ED)?\b|^failed: |^error' "$1" | sed -n 1,8p || true
        tail -n 8 "$1"
    fi | cut -c1-300
}

TIMEFORMAT='(%0R s, %P%% of a core)'
# Runs a step and records its result. A failure does not stop the other steps.
step() {
    local name=$1 started_at=$SECONDS result=passed output
    shift
    if [[ ! $name =~ ${MILLRACE_CI_STEPS:-.} ]]; then return; fi
    printf '\n=== %s (at %d s)\n' "$name" "$started_at"
    output=$(mktemp -p "$results")
    # In a condition, the shell would ignore the failures inside a function.
    set +e
    # A pipeline would also wait for any process that the step has left behind.
    time (set -e; "$@") > >(tee "$output") 2>&1 </dev/null
    if (($?)); then
        result=FAILED
        echo "$output $name" >>"$results/failures"
    fi
    set -e
    printf '%s %5d s  %s\n' "$result" $((SECONDS - started_at)) "$name" >>"$results/summary"
}

# Runs functions one after the other in the background. `join_queues` prints their output.
queue() {
    local each
    # A separate process group lets an interrupted run kill all steps.
    set -m
    (for each; do "$each"; done) >"$results/$1.output" 2>&1 </dev/null &
    queues+=("$!")
    set +m
}

join_queues() {
    local group
    for group in "${queues[@]}"; do
        wait "$group" || echo 'FAILED          a queue of steps ended early' >>"$results/summary"
    done
    queues=()
    cat "$results"/*.output
    rm "$results"/*.output
}

# Prints a line of the summary for each skip that `tools/skip` or a Rust test has recorded.
skips() {
    local file name
    for file in "$MILLRACE_SKIPS"/*; do
        if [[ ! -e $file ]]; then continue; fi
        name=${file##*/}
        if grep -q "^$name: [^ ]" .ci/skips.txt; then
            echo "skipped         $name: $(<"$file")"
        else
            echo "FAILED          $name was skipped, and is not in .ci/skips.txt: $(<"$file")"
        fi
    done
}

# Prints the summary and exits. The causes come last, because a reader may see only the end of the log.
report() {
    local output name
    skips >>"$results/summary"
    printf '\n=== summary, %d s\n' "$SECONDS"
    cat "$results/summary"
    if grep -q '^FAILED' "$results/summary"; then
        while read -r output name; do
            printf '\n--- %s\n' "$name"
            excerpt "$output" || true
        done <"$results/failures"
        printf '\n=== failed steps\n'
        grep '^FAILED' "$results/summary"
        exit 1
    fi
    if ! grep -q '^passed' "$results/summary"; then
        echo 'no step matches MILLRACE_CI_STEPS' >&2
        exit 2
    fi
    printf '\n=== %s green\n' "$1"
}
