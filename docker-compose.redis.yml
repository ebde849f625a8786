# One durable node that replaces the Redis service of AI Launchpad. See docs/deployment.md.

services:
  redis:
    image: steadfast
    build: .
    container_name: ai-launchpad_redis_1
    restart: unless-stopped
    command: >
      redis-server
      --appendonly yes
      --maxmemory 256mb
      --maxmemory-policy allkeys-lru
      --save 900 1
      --save 300 10
      --metrics-port 9121 --metrics-bind * --console yes
    # To require a password, put REDIS_PASSWORD=... into .env.redis and uncomment the next two lines.
    # The server, the health check and redis-cli in the container all read this variable.
    # env_file:
    #   - .env.redis
    ports: # for development; reachable only from this machine
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:9121:9121" # the web console
    volumes:
      - redis_data:/data
    networks:
      - backend
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 30s
    deploy:
      resources:
        limits:
          memory: 256M

volumes:
  redis_data:
    name: ai-launchpad_redis_data

networks:
  backend:
