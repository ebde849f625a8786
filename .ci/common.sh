# shellcheck shell=bash disable=SC2034
# Directories, commands and step reporting that the CI scripts share. Source this file from the workspace root.

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
# .ci/install puts programs here. To reuse them between clones, set STEADFAST_TOOLS to a directory outside the clone.
tools=$(realpath --canonicalize-missing "${STEADFAST_TOOLS:-$target/tools}")
export STEADFAST_TOOLS=$tools
version=$(sed --quiet 's/^version = "\(.*\)"/\1/p' Cargo.toml)

# Builds a binary in target/debug, from the libraries of `cargo test`. With `--package`, Cargo would compile the dependencies again.
build_dev() {
  cargo build --locked --workspace --bin "$1"
}

# emulate_arm64 BINARY SCRIPT: writes a script that runs the binary under QEMU.
emulate_arm64() {
  printf '#!/bin/sh\nexec qemu-aarch64 -L /usr/aarch64-linux-gnu "%s" "$@"\n' "$1" >"$2"
  chmod +x "$2"
}

# Step NAME is the shell function step_NAME. A script defines its steps, lists them in `steps`, and calls select_steps with its arguments.
select_steps() {
  local name
  # shellcheck disable=SC2154
  if [[ $* == --list ]]; then
    echo "${steps[*]}"
    exit
  fi
  for name in "$@"; do
    if [[ " ${steps[*]} " != *" $name "* ]]; then
      printf '%s\n\nSteps: %s\n' "$(sed --quiet '1d; /^#/!q; s/^# \?//p' ".ci/${0##*/}")" "${steps[*]}" >&2
      [[ $name != --help ]] || exit 0
      printf '\n"%s" is not a step.\n' "$name" >&2
      exit 2
    fi
  done
  selected=("${@:-${steps[@]}}")
  results=$(mktemp -d)
  trap finish EXIT
  trap 'exit 130' INT TERM
}

# Runs a step if it is selected, and records its result and duration. A failed step does not end the script.
run_step() {
  [[ " ${selected[*]} " == *" $1 "* ]] || return 0
  local start=$SECONDS result
  printf '\n== %s\n' "$1"
  # Bash ignores `set -e` in a command that is followed by `||`, so the status is read from `$?`.
  set +e
  (
    set -e
    "step_$1"
  )
  # shellcheck disable=SC2181
  if (($? == 0)); then result=passed; else result=FAILED; fi
  set -e
  echo "$result $((SECONDS - start))" >"$results/$1"
  printf '== %s: %s in %d s\n' "$1" "$result" $((SECONDS - start))
}

# Runs the steps in order, and ends the script after the first one that fails.
run_until_failure() {
  local name
  for name in "$@"; do
    run_step "$name"
    if grep --quiet --no-messages FAILED "$results/$name"; then exit 1; fi
  done
}

# Starts the steps in the background at the lowest priority, so that they use the CPU time that the foreground steps spend waiting.
start_in_background() {
  set -m # a process group of their own, which `finish` can stop
  (
    renice --priority 19 --pid "$BASHPID" >/dev/null
    for name in "$@"; do run_step "$name"; done
  ) </dev/null >>"$results/background.log" 2>&1 &
  background=$!
  set +m
}

wait_for_background() {
  wait "$background"
  background=
}

# Prints the output of the background steps and the table of all steps. Exits with a failure unless every selected step has run and passed.
finish() {
  local status=$? name result seconds
  if [[ -n ${background:-} ]]; then kill -- "-$background" 2>/dev/null || true; fi
  if [[ -f $results/background.log ]]; then cat "$results/background.log"; fi
  printf '\n%-16s %-8s %8s\n' step result seconds
  for name in "${selected[@]}"; do
    result="not run" seconds=
    if [[ -f $results/$name ]]; then read -r result seconds <"$results/$name"; fi
    printf '%-16s %-8s %8s\n' "$name" "$result" "$seconds"
    if [[ $result != passed ]] && ((status == 0)); then status=1; fi
  done
  printf '%-25s %8d\n' total "$SECONDS"
  rm -rf "$results"
  exit "$status"
}
