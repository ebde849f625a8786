#!/bin/sh
# Builds, starts and stops the services that services.config enables. launchpad.cmd does the same on Windows.
set -eu
cd "$(dirname "$0")"
export COMPOSE_PROJECT_NAME=ai-launchpad
export COMPOSE_FILE=docker-compose.redis.yml:docker-compose.cluster.yml # a running service may have been disabled since

# Prints services.config without comments, quotes and white space. Its settings are ASCII, so dropping these bytes also handles
# byte-order marks and UTF-16. A line ends with LF, CRLF or CR.
plain_config() {
  LC_ALL=C tr -d '\000\376\377\357\273\277' <services.config |
    LC_ALL=C sed "s/$(printf '\r')\$//" | LC_ALL=C tr '\r' '\n' |
    LC_ALL=C sed 's/#.*//; s/^[[:space:]]*export[[:space:]]//' | LC_ALL=C tr -d "\"' \t"
}

# Sets image and enabled.
read_config() {
  image='' enabled='' number=0
  lines=$(plain_config)
  while read -r line; do
    number=$((number + 1))
    case $(printf %s "$line" | LC_ALL=C tr '[:lower:]' '[:upper:]') in
      '') ;;
      STEADFAST_IMAGE=*) image=${line#*=} ;;
      ENABLE_REDIS=*) enabled=$(echo "${line#*=}" | LC_ALL=C tr '[:upper:]' '[:lower:]') ;;
      ?*=*) echo "services.config: ignoring line $number, which sets neither ENABLE_REDIS nor STEADFAST_IMAGE." >&2 ;;
      *)
        echo "services.config: line $number is not of the form NAME=value. Nothing was started." >&2
        exit 2
        ;;
    esac
  done <<END
$lines
END
}

# Gives the prebuilt image the name that the Compose files use.
tag_image() {
  if ! docker image inspect "$image" >/dev/null 2>&1 && ! docker pull "$image"; then
    echo "Docker cannot find or pull $image. Nothing was changed. Run 'docker load', or correct STEADFAST_IMAGE in services.config." >&2
    exit 1
  fi
  docker tag "$image" steadfast
  echo "Tagged $image as steadfast."
}

has_volume() { docker volume inspect "ai-launchpad_$1" >/dev/null 2>&1; }

# The cluster has its own volumes, so it would grant the locks and forget the jobs of the single node.
check_data_has_moved() {
  if has_volume redis_data && ! has_volume redis_data_1 && ! has_volume redis_data_2; then
    echo "The cluster would start empty, while the volume ai-launchpad_redis_data has the single node's data. Nothing was started." \
      "Move the data as in \"Grow to three nodes\" in docs/runbook.md, or delete it with 'docker volume rm ai-launchpad_redis_data'." >&2
    exit 1
  fi
}

# Prints a link to the console of each node that publishes one. A node writes its token just after it has started.
print_links() {
  for node in $nodes; do
    address=$(compose port "$node" 9121 2>/dev/null | tail -n 1)
    case $address in *:[1-9]*) ;; *) continue ;; esac
    token=$(compose exec -T "$node" timeout 5 sh -c 'until cat /data/console-token; do sleep 0.2; done' 2>/dev/null </dev/null) || continue
    echo "Web console of $node: http://127.0.0.1:${address##*:}/?token=$token"
  done
}

task=${1-}
case $task in
  build-local | run-local)
    read_config
    case $enabled in
      true | yes | on | 1) COMPOSE_FILE=docker-compose.redis.yml nodes=redis ;;
      cluster) COMPOSE_FILE=docker-compose.cluster.yml nodes='redis-1 redis-2 redis-3' ;;
      false | no | off | 0 | '')
        echo "services.config enables no service. Set ENABLE_REDIS=true to start Redis."
        exit
        ;;
      *)
        echo "services.config: ENABLE_REDIS is \"$enabled\". It can be true (one node), cluster (three) or false. Nothing was started." >&2
        exit 2
        ;;
    esac
    ;;
  status | logs | stop) ;;
  *)
    echo "Usage: $0 build-local | run-local | status | logs [-f] [SERVICE] | stop" >&2
    exit 2
    ;;
esac
shift

if docker compose version >/dev/null 2>&1; then
  compose() { docker compose "$@"; }
elif command -v docker-compose >/dev/null; then
  compose() { docker-compose --compatibility "$@"; } # without the flag, Compose 1 ignores memory limits
else
  echo "Docker Compose is not installed. Install Docker Desktop, or Docker Engine with its Compose plugin: https://docs.docker.com/compose/install" >&2
  exit 1
fi
case $task in
  build-local) if [ -n "$image" ]; then tag_image; else compose build "$@"; fi ;;
  run-local)
    if [ "$enabled" = cluster ]; then check_data_has_moved; fi
    if [ -n "$image" ] && ! docker image inspect steadfast >/dev/null 2>&1; then tag_image; fi
    compose up --detach "$@"
    print_links
    ;;
  status) compose ps "$@" ;;
  logs) compose logs "$@" ;;
  stop) compose down "$@" ;; # removes the containers and keeps their volumes
esac
