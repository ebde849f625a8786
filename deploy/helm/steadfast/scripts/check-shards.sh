# shellcheck shell=busybox disable=SC2086
# Runs before shrink.sh in the Job of each shard, and refuses to delete the pods of a shard that has not been removed. It also repeats the
# checks of the templates, because `helm template` cannot look up the installed numbers.
refuse() {
  echo "Cannot change shards=${SHARDS:-0} to shards=$REQUESTED_SHARDS: $1. Nothing was changed." \
    'See "Change the number of shards" in docs/kubernetes.md.' >&2
  exit 1
}

if [ -n "${REPLICAS:-}" ] && [ "${SHARDS:-0}" != "$REQUESTED_SHARDS" ]; then
  [ -n "${SHARDS:-}" ] || refuse "the chart cannot turn shards on or off"
  [ "$REPLICAS" = "$REQUESTED_REPLICAS" ] || refuse "replicas must not change at the same time"
  if [ "$SHARD_NAME" = a ] && [ "$SHARDS" -gt "$REQUESTED_SHARDS" ]; then
    # The exit code is the health, which does not matter here.
    status=$(steadfast shard -h "$STATEFUL_SET-0.$POD_DOMAIN" $TLS_OPTIONS status --json) || true
    echo "$status" | grep -qF '"name":"a"' || refuse "$STATEFUL_SET-0 does not list the shards ($status)"
    for name in $(echo a b c d e f g h i j k l m n o p q r s t u v w x y z | cut -d ' ' -f "$((REQUESTED_SHARDS + 1))-$SHARDS"); do
      if echo "$status" | grep -qF "\"name\":\"$name\""; then refuse "run 'steadfast shard remove $name' first"; fi
    done
  fi
fi
trap '[ $? = 0 ] || echo "This concerns only $STATEFUL_SET. Any shards before it have already removed their nodes." >&2' EXIT
