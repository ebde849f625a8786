# shellcheck shell=bash disable=SC2154
# Lists the inputs of each step of .ci/full: everything that can change its result. Source this file after results.sh.
#
# A file that a step only compiles, imports or checks for style is not an input, because .ci/run finds those mistakes.

# Prints rows of a path prefix and the steps that use its files. The longest prefix of a path applies.
# A file without a row is an input of all steps, and a step without a row uses all files.
file_users() {
  local suite=server/tests/end_to_end
  local simulations="fixed-seeds new-seeds shard-seeds rare-marks release-seeds release-shard-seeds injected-bugs"
  local node_benchmarks="turnover application-mixes stalls"
  local in_docker="containers production soak kubernetes release"
  local pytest="clients console ai-libraries chaos upgrade memory disks platforms $in_docker"
  local all_crates="platforms fresh-clone install"
  local node_tests="properties long-tests $all_crates"
  local run_tools="$node_tests $pytest"
  local run_node="$run_tools $node_benchmarks"
  local use_server="$run_node $simulations instructions fuzz"
  cat <<END
core/                             $use_server random-commands
core/generate/                    $node_tests $simulations random-commands fuzz
core/lua/tests/                   long-tests $all_crates
core/tests/                       $node_tests random-commands
core/tests/machine/               properties random-commands $all_crates
replication/                      $use_server
replication/tests/                $node_tests
sim/                              long-tests $all_crates $simulations
sim/tests/                        long-tests $all_crates
fuzz/                             fuzz $all_crates

server/                           $use_server
server/cli/                       $run_node
server/cli/examples/              clients production $all_crates
server/cli/tests/                 $node_tests
server/tests/                     $node_tests clients upgrade
server/tools/                     $run_node
$(printf "server/tools/src/%s/ $run_tools\n" bucket cluster offline redis_cli shard transfer)
server/tools/src/dev/             clients console release $all_crates
server/console/                   clients console containers release $all_crates
$(printf "server/console/src/%s.rs $run_tools\n" info lib ports resp)
server/python-client/             install clients upgrade production soak release

server/bench/
server/bench/src/                 instructions turnover $all_crates
server/bench/common.py            instructions $node_benchmarks
server/bench/instructions.        instructions
server/bench/full_cache.py        turnover
server/bench/application_mix.py   application-mixes
server/bench/event_loop_stalls.py stalls

$suite/                           $pytest
$suite/harness/                   $pytest $node_benchmarks instructions
$suite/harness/chart.py           clients kubernetes
$(printf "$suite/harness/%s kubernetes\n" helm_release.py kubernetes.py machine.)
$suite/apps/ai_stack.             ai-libraries
$suite/apps/production.           production
$suite/production/                production
$suite/production/data.py         production soak clients kubernetes
$(printf "$suite/production/%s.py production soak clients\n" deployment monitor soak)
$suite/with_docker.py             release
$suite/requirements/ai/           ai-libraries
$suite/requirements/node-ai/      ai-libraries
$suite/requirements/node/         clients production
$suite/requirements/browser.      clients console
$suite/requirements/kubernetes.   clients kubernetes
$(test_file_users "$suite")
$suite/test_memory_limit.py       memory clients

deploy/                           clients release
deploy/helm/                      clients kubernetes release
$(printf "%s $in_docker\n" Dockerfile .dockerignore LICENSE docker-compose. launchpad. services.config)
README.md                         clients install
docs/                             clients console upgrade fresh-clone install $in_docker
docs/known-problems.md            production fuzz
docs/book.toml
docs/images/
clippy.toml                       platforms
rustfmt.toml
.github/

$(printf '.ci/%s\n' deny.toml full inputs.sh install profile record-formats results. ruff.toml run)
.ci/fresh-clone                   fresh-clone
.ci/fresh-install                 install
.ci/fuzz-rustc                    fuzz
.ci/nextest.toml                  random-commands properties long-tests platforms
.ci/test                          random-commands properties long-tests platforms
.ci/platforms                     platforms
.ci/release                       release
.ci/style/                        $all_crates
.ci/third_party.py                release
END
}

# Prints a row for each test file in a directory, with the steps that select its tests by marker or by file name.
# The step `clients` runs the tests that have none of these markers.
test_file_users() {
  awk -v markers='ai|browser|chaos|containers|disks|kubernetes|memory|production|release|repository|soak|upgrade' '
    function print_row() {
      if (has_unmarked || !tests && !all_marked) steps = steps " clients"
      if (file) print file, (all_marked && steps ~ /repository/ ? "" : steps)
    }
    BEGIN { step["ai"] = "ai-libraries"; step["browser"] = "console" }
    FNR == 1 {
      print_row()
      file = FILENAME; tests = has_unmarked = all_marked = is_marked = 0
      steps = file ~ /\/test_document.py$/ ? "release platforms" : file ~ /\/test_containers.py$/ ? "release" : ""
    }
    /def .*[( ]browser[,)]/ { steps = steps " console" }
    {
      for (rest = $0; match(rest, "mark\\.(" markers ")"); rest = substr(rest, RSTART + RLENGTH)) {
        marker = substr(rest, RSTART + 5, RLENGTH - 5)
        steps = steps " " (marker in step ? step[marker] : marker)
        if (/^pytestmark/) all_marked = 1
      }
    }
    $0 ~ "^@pytest\\.mark\\.(" markers ")$" { is_marked = 1 }
    /^ *(async )?def test/ { tests++; if (!is_marked && !all_marked) has_unmarked = 1; is_marked = 0 }
    END { print_row() }' "$1"/test_*.py
}

# Prints the mode, the hash and the path of each file in the working tree that Git does not ignore.
working_tree() (
  local directory
  directory=$(mktemp --directory)
  trap 'rm -rf "$directory"' EXIT
  cp --preserve=timestamps "$(git rev-parse --git-path index)" "$directory/index" || return
  export GIT_INDEX_FILE=$directory/index
  # `set -e` does not apply in a command substitution.
  git add --all && git ls-files --format='%(objectmode) %(objectname) %(path)'
)

# Prints the lines of working_tree that a step uses. Cargo combines the features of all crates, so every step uses every manifest.
used_files() {
  working_tree | awk -v step="$1" '
    FILENAME != "-" { if (NF) is_known += uses[$1] = index(substr($0, length($1) + 1) " ", " " step " ") > 0; next }
    {
      for (prefix = $3; prefix != "" && !(prefix in uses); ) prefix = substr(prefix, 1, length(prefix) - 1)
      if ($3 ~ /\.md$/ && $3 !~ /^(README.md|docs\/)/ || $3 == ".ci/results.txt") next
      if (prefix == "" || uses[prefix] || !is_known || $3 ~ /Cargo.toml$/) print
    }' <(file_users) -
}

# Prints the parts of the given pages that tests read: code blocks with their headings, and the known problems that name a check.
tested_documentation() {
  awk '/^ *```/ { in_block = !in_block; print FILENAME, heading }
       in_block || /^\| `(production|cost)\// { print; next }
       /^#/ { heading = $0 }' "$@" /dev/null
}

# Prints a function and all functions that it names, directly or not. Bash leaves out the comments.
function_with_callees() {
  local names=("$1") index code name
  for ((index = 0; index < ${#names[@]}; index++)); do
    code=$(declare -f "${names[index]}")
    echo "$code"
    for name in $(compgen -A function); do
      if [[ " ${names[*]} " != *" $name "* && $code == *[^[:alnum:]_-]"$name"[^[:alnum:]_-]* ]]; then names+=("$name"); fi
    done
  done
}

# Prints the code of .ci/full that a step runs: the lines outside of functions up to the list of steps, and the step's functions.
step_code() {
  sed '/^regular_steps=/,$d; /^[[:alnum:]_-]*() {$/,/^}$/d; /^#/d; /^$/d' .ci/full
  function_with_callees "step_$1"
}

# Reads shell code, and prints .ci/install without its comments and without the groups that the code does not install.
install_code() {
  awk 'FILENAME == "-" { if ($1 == ".ci/install") for (i = 2; i <= NF; i++) { sub(/;$/, "", $i); groups[$i]; installs = 1 }; next }
       /^    [a-z][a-z0-9 |-]*\)/ {
         is_unused = 1
         for (i = split(substr($0, 1, index($0, ")")), labels, /[ |)]+/); i > 0; i--) if (labels[i] in groups) is_unused = 0
       }
       installs && !is_unused && NF && $1 !~ /^#/
       /;;$/ { is_unused = 0 }' - .ci/install
}

inputs() {
  local files code pages scripts
  files=$(used_files "$1") && code=$(step_code "$1") || return
  mapfile -t pages < <(awk '/\.md$/ { print $3 }' <<<"$files")
  mapfile -t scripts < <(awk '$1 == 100755 { print $3 }' <<<"$files")
  grep --invert-match '\.md$' <<<"$files"
  tested_documentation "${pages[@]}"
  echo "$code"
  cat - "${scripts[@]}" <<<"$code" | install_code
}
