# A Redis with two replicas. To use another image with redis-server, set the variable REDIS.
x-redis: &redis
  image: ${REDIS:-redis:8}
  entrypoint: [redis-server, --protected-mode, "no", --repl-diskless-sync-delay, "0"]
services:
  redis1: *redis
  redis2: {<<: *redis, command: [--replicaof, redis1, "6379"]}
  redis3: {<<: *redis, command: [--replicaof, redis1, "6379"]}
