# shellcheck shell=busybox disable=SC2086
# Removes the nodes of the pods that a lower `replicas` is about to delete. If this script fails, Helm leaves the StatefulSet as it is.
set -eu
if [ "${REPLICAS:-0}" -le "$REQUESTED_REPLICAS" ]; then exit 0; fi
outcome="No node was removed"

host() { echo "$STATEFUL_SET-$1.$POD_DOMAIN"; }

fail() {
  echo "Cannot shrink the cluster from $REPLICAS to $REQUESTED_REPLICAS nodes: $1. $outcome, and no pod was deleted. $2" >&2
  exit 1
}

is_ready() { timeout 5 wget -q -O /dev/null "http://$(host "$1"):9121/readyz" 2>/dev/null; }

# Sets `members` to the member lines of INFO. DBSIZE makes the node catch up with the leader first.
read_members() {
  reply=$(printf 'DBSIZE\nINFO raft\n' | timeout 20 redis-cli -h "$(host 0)" $TLS_OPTIONS 2>&1) || true
  first_line=$(echo "$reply" | head -n 1)
  if ! echo "$first_line" | grep -q '^[0-9]' || ! members=$(echo "$reply" | grep '^raft_member_'); then
    fail "$STATEFUL_SET-0 does not list the members ($first_line)" \
      "Repeat the upgrade when the cluster is healthy, and do not change the password or TLS at the same time."
  fi
}

member_at() { echo "$members" | grep -F ":peer=$(host "$1"):"; }

# A pod that was a ready member exits after its removal, and then sees the new number. Any other pod may still add itself until its
# JOIN_SECONDS have passed, and the leader may hold that request for a while. DNS caches can hide such a pod, so the script has to wait.
may_join=$((REPLICAS - REQUESTED_REPLICAS))
last_join=$(($(cut -d . -f 1 /proc/uptime) + JOIN_SECONDS + 30))

while true; do
  checked_at=$(cut -d . -f 1 /proc/uptime)
  read_members
  # Nodes that are down go first, so that the others remain a majority.
  id=$(for ordinal in $(seq "$REQUESTED_REPLICAS" $((REPLICAS - 1))); do member_at "$ordinal" || true; done |
    sort -t , -k 2,2 | sed -n '1s/^raft_member_\([0-9]*\):.*/\1/p')
  if [ -n "$id" ]; then
    for ordinal in $(seq 0 $((REQUESTED_REPLICAS - 1))); do
      if ! member_at "$ordinal" | grep -q votes=yes || ! is_ready "$ordinal"; then
        fail "$STATEFUL_SET-$ordinal would remain, but is not a ready voter" "Repeat the upgrade when that pod is ready."
      fi
    done
    if [ "$id" != "${previous_id:-}" ] && is_ready $(((id - 1) % 10)); then may_join=$((may_join - 1)); fi
    previous_id=$id outcome="Some nodes may have been removed"
    steadfast cluster -h "$(host 0)" $TLS_OPTIONS remove "$id" || fail "the removal of node $id failed" "Repeat the upgrade."
  elif [ $may_join = 0 ] || [ "$checked_at" -ge $last_join ]; then
    exit 0
  fi
  sleep 1
done
