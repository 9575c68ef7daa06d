# Starts a Postgres and a MongoDB for the tests. You need a container engine.
#
#   docker compose up --wait
#   export COUNTERSIGN_TEST_POSTGRES_DSN='postgres://postgres@127.0.0.1:5432/postgres?sslmode=disable'
#   export COUNTERSIGN_TEST_MONGO_URI='mongodb://127.0.0.1:27017/?replicaSet=rs0'

services:
  postgres:
    image: postgres:18
    command: [postgres, -c, max_connections=500]
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    ports: ["127.0.0.1:5432:5432"]
    healthcheck:
      # Connect over TCP. While the image still sets up the cluster, Postgres answers
      # on the Unix socket only.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 1s
      retries: 60

  mongo:
    image: mongo:8
    command: [--replSet, rs0, --bind_ip_all, --setParameter, enableTestCommands=1, --setParameter, transactionLifetimeLimitSeconds=10]
    ports: ["127.0.0.1:27017:27017"]
    healthcheck:
      # Creates a replica set with this one node. The node is healthy when it accepts
      # writes.
      test:
        - CMD
        - mongosh
        - --quiet
        - --eval
        - |
          try { rs.status() } catch (e) {
            rs.initiate({_id: "rs0", members: [{_id: 0, host: "127.0.0.1:27017"}]})
          }
          quit(db.hello().isWritablePrimary ? 0 : 1)
      interval: 2s
      timeout: 20s
      retries: 60
