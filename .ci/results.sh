# shellcheck shell=bash disable=SC2154
# Records the result of each step of .ci/full with a hash of its inputs. Source this file after common.sh.
#
# The results are committed, so that another clone can continue a run. A line has the step, its result, the hash, the commit and the seconds.
results_file=.ci/results.txt

# inputs.sh defines `inputs STEP`.
input_hash() {
  { rustc --version && inputs "$1"; } | sha256sum | cut --characters 1-16
}

# recorded_result STEP HASH: prints `passed` or `FAILED`, or else why the step has no result for these inputs.
recorded_result() {
  local result hash
  if ! read -r _ result hash _ < <(grep --no-messages "^$1 " "$results_file"); then
    echo "not run"
  elif [[ $hash != "$2" ]]; then
    echo outdated
  else
    echo "$result"
  fi
}

# record_result STEP HASH: saves the result that run_step has left.
record_result() {
  local result seconds commit
  read -r result seconds <"$results/$1"
  commit=$(git rev-parse --short=8 HEAD)
  is_committed || commit+=+changes
  {
    grep --no-messages --invert-match "^$1 " "$results_file" || true
    printf '%-16s %s %s %s %s\n' "$1" "$result" "$2" "$commit" "$seconds"
  } | LC_ALL=C sort --output "$results_file"
}

is_committed() {
  [[ -z $(git status --porcelain -- ":!$results_file") ]]
}

# Runs a step and records its result, unless it has passed with the same inputs and `again` is not set.
run_and_record() {
  local hash
  hash=$(input_hash "$1")
  if [[ -z ${again:-} && $(recorded_result "$1" "$hash") == passed ]]; then
    echo "passed earlier" >"$results/$1"
    return
  fi
  run_step "$1"
  if [[ $(input_hash "$1") == "$hash" ]]; then
    record_result "$1" "$hash"
  else
    echo "== $1: the result is not recorded, because the step's inputs changed while it ran"
    echo outdated >"$results/$1"
  fi
}

# print_missing TITLE STEP...: lists the steps that have not passed with their current inputs. Fails if there are any.
print_missing() {
  local name result missing=
  for name in "${@:2}"; do
    result=$(recorded_result "$name" "$(input_hash "$name")")
    [[ $result == passed ]] || missing+=$(printf '\n  %-16s %s' "$name" "$result")
  done
  echo "$1:${missing:- nothing}"
  [[ -z $missing ]]
}
