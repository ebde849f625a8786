# shellcheck shell=busybox
# Runs before shrink.sh in the Job of each shard. The templates refuse another number of shards too, but `helm template` cannot look it up.
if [ -n "${REPLICAS:-}" ] && [ "${SHARDS:-0}" != "$REQUESTED_SHARDS" ]; then
  echo "The existing data has shards=${SHARDS:-0}, and slots cannot move to shards=$REQUESTED_SHARDS. Nothing was changed." \
    'Keep that number, or see "Change the number of shards" in docs/kubernetes.md.' >&2
  exit 1
fi
trap '[ $? = 0 ] || echo "This concerns only $STATEFUL_SET. Any shards before it have already removed their nodes." >&2' EXIT
