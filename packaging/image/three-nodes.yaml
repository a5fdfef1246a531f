# Three nodes that are one cluster, each in a container of its own.
#
#   packaging/image/build && docker load < target/image/klamm.docker.tar
#   docker compose -f packaging/image/three-nodes.yaml up
#
# From this machine they are localhost:9092,localhost:9192,localhost:9292, from other services of the file
# node-1:19092,node-2:19092,node-3:19092. On three machines, each runs one of the services, and the names are theirs.
# No port asks for a login, so each is published only to this machine.
# Each serves the same registry (8081, 8181, 8281) and console (9644, 9645, 9646), also while another one is down.
x-settings: &settings
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_LISTENERS: PLAINTEXT://:19092,PLAINTEXT_HOST://:9092,CONTROLLER://:29093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@node-1:29093,2@node-2:29093,3@node-3:29093
  KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_LOG_DIRS: /var/lib/kafka/data
  KAFKA_KLAMM_CONSOLE_OPEN: "true"
x-node: &node
  image: klamm:0.6.0
  restart: unless-stopped
services:
  node-1:
    <<: *node
    hostname: node-1
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:8081:8081", "127.0.0.1:9644:9644"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://node-1:19092,PLAINTEXT_HOST://localhost:9092
    volumes: ["data-1:/var/lib/kafka/data"]
  node-2:
    <<: *node
    hostname: node-2
    ports: ["127.0.0.1:9192:9092", "127.0.0.1:8181:8081", "127.0.0.1:9645:9644"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://node-2:19092,PLAINTEXT_HOST://localhost:9192
    volumes: ["data-2:/var/lib/kafka/data"]
  node-3:
    <<: *node
    hostname: node-3
    ports: ["127.0.0.1:9292:9092", "127.0.0.1:8281:8081", "127.0.0.1:9646:9644"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://node-3:19092,PLAINTEXT_HOST://localhost:9292
    volumes: ["data-3:/var/lib/kafka/data"]
volumes:
  data-1:
  data-2:
  data-3:
