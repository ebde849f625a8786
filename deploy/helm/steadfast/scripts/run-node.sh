# shellcheck shell=busybox disable=SC3028
# Runs the node of one pod, and adds it to the cluster if it is new. The arguments are the server's command line.
#
# The id of a removed node is never used again, but a pod's name is. The pod with the ordinal N therefore has the first of the ids N + 1,
# N + 11, N + 21, ... that the cluster has not removed. A pod with an empty volume tries them in this order. Its peers answer on the peer
# port, so a member finds its id again without a client password.
set -eu
ordinal=${HOSTNAME##*-}
errors=/tmp/node-errors
# Exists if a peer has reported that the current id was removed.
removed_id=/tmp/removed-id

now() { cut -d . -f 1 /proc/uptime; }

# REQUESTED_REPLICAS dates from the start of this container. shrink.sh relies on this limit for acting on it.
join_deadline=$(($(now) + JOIN_SECONDS))

host() { echo "$STATEFUL_SET-$1.$POD_DOMAIN"; }

has_joined() { steadfast cluster secret /data >/dev/null 2>&1; }

# Fails unless a release with $1 replicas has this pod.
is_among() {
  [ "$ordinal" -ge "$1" ] || return 0
  echo "$HOSTNAME does not join the cluster, because replicas was last set to $1. Run helm upgrade with the number that you want." >&2
  return 1
}

# The ids of the other pods matter only when the cluster forms. Later, the members come from the log.
members() {
  for other in $(seq 0 $((REPLICAS - 1))); do
    echo "$((other == ordinal ? id : other + 1))=$(host "$other"):7000"
  done | paste -s -d ,
}

# Empties the volume of a removed node. The marker goes last, so that the next start completes an interrupted attempt.
empty_volume() {
  touch /data/removed
  find /data -mindepth 1 -maxdepth 1 ! -name removed ! -name lost+found -exec rm -rf {} +
  sync /data
  rm /data/removed
}

# Prints why the cluster does not accept the node, and the id of the peer that says so. wget does not print an error response.
exclusion() {
  { printf 'GET /readyz HTTP/1.0\r\n\r\n' && sleep 1; } | nc -w 5 127.0.0.1 9121 2>/dev/null |
    grep -o '^steadfast-exclusion: [a-z]* [0-9]*' | cut -d ' ' -f 2-
}

# Returns when the node is a member, or fails if it cannot become one with this id.
join_cluster() {
  until has_joined; do
    reason=$(exclusion)
    case $reason in
      "removed "*)
        touch $removed_id
        echo "node $id was removed earlier, so this pod tries its next id" >&2
        return 1
        ;;
      "unknown "*)
        is_among "${REQUESTED_REPLICAS:-$REPLICAS}" || return 1
        seconds_left=$((join_deadline - $(now)))
        if [ $seconds_left -le 0 ]; then
          echo "node $id was not added to the cluster within $JOIN_SECONDS seconds. It tries again when its container restarts." >&2
          return 1
        fi
        peer=$(host $(((${reason#* } - 1) % 10)))
        # shellcheck disable=SC2086
        timeout $seconds_left steadfast cluster -h "$peer" $TLS_OPTIONS add "$id=$(host "$ordinal"):7000" 2>&1 && continue
        # The leader contacts one new node at a time, and a request from another pod supersedes this one.
        sleep $((RANDOM % 5))
        ;;
    esac
  done
}

is_among "$REPLICAS"
if [ -e /data/removed ]; then
  is_among "${REQUESTED_REPLICAS:-$REPLICAS}"
  empty_volume
fi
id=$((ordinal + 1))
if [ -s /data/node-id ]; then id=$(cat /data/node-id); fi

while true; do
  : >$errors
  rm -f $removed_id
  steadfast container "$@" --node-id="$id" --cluster="$(members)" 2>>$errors &
  server=$!
  trap 'status=0; kill $server && wait $server || status=$?; cat $errors >&2; exit $status' TERM
  { join_cluster 2>>$errors || kill $server; } &
  status=0
  wait $server || status=$?
  if [ $status = 0 ] && ! has_joined; then status=1; fi # join_cluster has given up
  cat $errors >&2
  # The server exits with 3 if it was a member when it was removed.
  [ $status = 3 ] || [ -e $removed_id ] || exit $status
  if has_joined; then
    # Only a new container sees the current REQUESTED_REPLICAS, which decides whether the pod joins again.
    touch /data/removed
    exit 1
  fi
  empty_volume
  id=$((id + 10))
  echo $id >/data/node-id
  sync /data/node-id /data
done
