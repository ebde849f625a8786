# Three nodes in the place of docker-compose.redis.yml's one: clients go on with `redis`, which is any of them, while one is away.
# docs/operating.md tells how to run them, and how to upgrade them without a pause.
# The nodes generate the secret by which they authenticate each other; docs/membership.md tells how to set your own.

x-node: &node
  image: steadfast
  build: .
  restart: unless-stopped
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
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
    volumes:
      - redis_data_1:/data
  redis-2:
    <<: *node
    command: >
      redis-server
      --node-id 2
      --cluster 1=redis-1:7000,2=redis-2:7000,3=redis-3:7000
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
    volumes:
      - redis_data_2:/data
  redis-3:
    <<: *node
    command: >
      redis-server
      --node-id 3
      --cluster 1=redis-1:7000,2=redis-2:7000,3=redis-3:7000
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
    volumes:
      - redis_data_3:/data

volumes:
  redis_data_1:
  redis_data_2:
  redis_data_3:

networks:
  backend:
