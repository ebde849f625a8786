# shellcheck shell=busybox disable=SC2086
# Assigns the slots, or adds the new shards and moves slots to them. The arguments are those of `steadfast shard create`, and name the
# first pod of each shard. Shards that have already joined are not changed.
set -eu

seed=${1#*=}
administer() { steadfast shard -h "${seed%:*}" -p "${seed##*:}" $TLS_OPTIONS "$@" 2>&1; }

now() { cut -d . -f 1 /proc/uptime; }

# The shards record only the nodes that are members, so all pods must be ready first.
create() {
  for shard in "$@"; do
    address=${shard#*=}
    for ordinal in $(seq 0 $((REPLICAS - 1))); do
      pod=${address%%-0.*}-$ordinal domain=${address#*.}
      if ! timeout 5 wget -q -O /dev/null "http://$pod.${domain%:*}:9121/readyz" 2>/dev/null; then
        echo "$pod is not ready."
        return 1
      fi
    done
  done
  # If the deployment has fewer shards, `create` changes nothing and exits with 3. `add` accepts the shards that have already joined.
  status=0
  created=$(administer create "$@") || status=$?
  if [ $status = 3 ]; then
    administer add "$@"
  else
    echo "$created"
    return $status
  fi
}

# With the 30 seconds of the last attempt, this is less than Helm's default timeout, so that Helm prints the reason.
deadline=$(($(now) + 240))
until output=$(create "$@"); do
  if [ "$output" != "${previous:-}" ]; then echo "$output" >&2; fi
  previous=$output
  if [ "$(now)" -ge $deadline ]; then
    echo "The shards may lack their slots or their links. Fix the last problem above, and run helm upgrade with the same values." >&2
    exit 1
  fi
  sleep 2
done
echo "$output"

if ! administer rebalance; then
  echo "All shards are serving, but their slots are not balanced. Fix the problem above, and run helm upgrade with the same values." >&2
  exit 1
fi
