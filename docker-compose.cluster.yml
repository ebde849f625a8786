# A three-node cluster that replaces docker-compose.redis.yml. The host name `redis` resolves to all running nodes, so clients need no
# changes, and the cluster stays available while one node is down. See docs/deployment.md and docs/upgrades.md.

x-node: &node
  image: steadfast # redis-secret builds it, because concurrent builds of one tag can fail
  restart: unless-stopped
  depends_on:
    redis-secret:
      condition: service_completed_successfully
  # To require a password, put REDIS_PASSWORD=... into .env.redis and uncomment the next two lines.
  # env_file:
  #   - .env.redis
  networks:
    backend:
      aliases:
        - redis
  healthcheck:
    test: ["CMD", "redis-cli", "-e", "ping"]
    interval: 5s
    timeout: 3s
    retries: 5
    start_period: 30s
  deploy:
    resources:
      limits:
        memory: 256M

services:
  redis-1:
    <<: *node
    command: >
      redis-server
      --node-id 1
      --cluster 1=redis-1:7000,2=redis-2:7000,3=redis-3:7000
      --cluster-secret-file /secret/cluster
      --refuse-when-unavailable yes
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
      --metrics-port 9121 --metrics-bind * --console yes
    ports: # for development; reachable only from this machine
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:9121:9121" # the web console
    volumes:
      - redis_data_1:/data
      - redis_secret:/secret:ro
  redis-2:
    <<: *node
    command: >
      redis-server
      --node-id 2
      --cluster 1=redis-1:7000,2=redis-2:7000,3=redis-3:7000
      --cluster-secret-file /secret/cluster
      --refuse-when-unavailable yes
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
      --metrics-port 9121 --metrics-bind * --console yes
    ports: # for development; reachable only from this machine
      - "127.0.0.1:6380:6379"
      - "127.0.0.1:9122:9121" # the web console
    volumes:
      - redis_data_2:/data
      - redis_secret:/secret:ro
  redis-3:
    <<: *node
    command: >
      redis-server
      --node-id 3
      --cluster 1=redis-1:7000,2=redis-2:7000,3=redis-3:7000
      --cluster-secret-file /secret/cluster
      --refuse-when-unavailable yes
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
      --metrics-port 9121 --metrics-bind * --console yes
    ports: # for development; reachable only from this machine
      - "127.0.0.1:6381:6379"
      - "127.0.0.1:9123:9121" # the web console
    volumes:
      - redis_data_3:/data
      - redis_secret:/secret:ro
  # Generates the secret with which the nodes authenticate each other, unless it exists, and exits. See docs/membership.md.
  redis-secret:
    image: steadfast
    build: .
    network_mode: none
    command:
      - sh
      - -ec
      - |
        [ ! -s cluster ] || exit 0
        head -c 32 /dev/urandom | base64 > new
        chmod 644 new
        sync new
        mv new cluster
        sync .
    volumes:
      - redis_secret:/data

volumes:
  redis_data_1:
  redis_data_2:
  redis_data_3:
  redis_secret:

networks:
  backend:
