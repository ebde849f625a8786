# shellcheck shell=busybox
# Runs `steadfast archive` with the given arguments, and restarts it if it fails. If the container exited instead, its pod would leave the
# client Service, and a mistake in the bucket's settings would stop the service.
trap 'kill $!; wait $!; exit 0' TERM
while true; do
  steadfast archive "$@" &
  wait $!
  echo "The archiver exited with status $?, and restarts in 5 seconds." >&2
  sleep 5 &
  wait $!
done
