#!/bin/sh
# Builds, starts and stops the services that services.config enables. launchpad.cmd does the same on Windows.
set -eu
cd "$(dirname "$0")"
export COMPOSE_PROJECT_NAME=ai-launchpad
export COMPOSE_FILE=docker-compose.redis.yml:docker-compose.cluster.yml # a running service may have been disabled since

# Prints the value of a setting in services.config. Ignores spaces, quotes, comments and Windows line endings.
setting() {
  sed -n "s/^[[:space:]]*$1[[:space:]]*=\([^#]*\).*/\1/p" services.config | tail -n 1 | tr -d "\"'[:space:]"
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

task=${1-}
case $task in
  build-local | run-local)
    image=$(setting STEADFAST_IMAGE)
    enabled=$(setting ENABLE_REDIS | tr '[:upper:]' '[:lower:]')
    case $enabled in
      true | yes | on | 1) COMPOSE_FILE=docker-compose.redis.yml ;;
      cluster) COMPOSE_FILE=docker-compose.cluster.yml ;;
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
    if [ -n "$image" ] && ! docker image inspect steadfast >/dev/null 2>&1; then tag_image; fi
    compose up --detach "$@"
    ;;
  status) compose ps "$@" ;;
  logs) compose logs "$@" ;;
  stop) compose down "$@" ;; # removes the containers and keeps their volumes
esac
