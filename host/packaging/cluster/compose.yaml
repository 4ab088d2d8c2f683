# A cluster in containers: PD, three nodes, and a Redis server.
#
#   docker compose -f host/packaging/cluster/compose.yaml up -d --build --wait
#   REDISCLI_AUTH=$(docker exec nokv-redis cat /var/lib/nokv-secrets/password) redis-cli -p 6380 set hello world
#
# The native ports need a certificate, such as client.pem beside that password. The Redis port has no encryption, so
# ports are published to this machine only.
name: nokv

x-common: &common
  build:
    context: ../../..
    dockerfile: host/packaging/Containerfile
  user: "999"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_signal: SIGINT
  stop_grace_period: 30s
  environment: &tls
    NOKV_CLUSTER_CA: /var/lib/nokv-secrets/ca.pem
    NOKV_CLUSTER_CERT: /var/lib/nokv-secrets/node.pem
    NOKV_CLUSTER_KEY: /var/lib/nokv-secrets/node.key
  # A node is healthy when its database accepts writes; the Redis server is healthy when all regions do.
  healthcheck:
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/9090 && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && head -n 1 <&3 | grep -q ' 200 '
    interval: 5s
    timeout: 5s
    start_period: 60s

x-topology: &topology ./raft_config.example.json:/etc/nokv/raft_config.json:ro
x-secrets: &secrets secrets:/var/lib/nokv-secrets:ro

services:
  # Creates the certificates and the password, unless they exist.
  secrets:
    <<: *common
    container_name: nokv-secrets
    restart: "no"
    environment: {}
    healthcheck: {disable: true}
    entrypoint: [bash, -ec]
    command:
      - |
        umask 077
        cd /var/lib/nokv-secrets
        nokv cluster certs . >/dev/null
        [ -s password ] || od -An -N16 -tx1 /dev/urandom | tr -d ' ' >password
    volumes: ["secrets:/var/lib/nokv-secrets"]

  pd:
    <<: *common
    container_name: nokv-pd
    command: >-
      pd --config /etc/nokv/raft_config.json --scope docker --addr 0.0.0.0:2379
      --metrics-addr 0.0.0.0:9090 --metrics-allow-remote
    ports: ["127.0.0.1:2379:2379"]
    volumes: [*topology, *secrets, "pd-data:/var/lib/nokv-pd"]
    depends_on:
      secrets: {condition: service_completed_successfully}

  node1:
    <<: *common
    container_name: nokv-node1
    command: >-
      serve --raft-config /etc/nokv/raft_config.json --scope docker --store-id 1
      --metrics-addr 0.0.0.0:9090 --metrics-allow-remote
    ports: ["127.0.0.1:20160:20160"]
    volumes: [*topology, *secrets, "node1-data:/var/lib/nokv"]
    depends_on:
      pd: {condition: service_healthy}

  node2:
    <<: *common
    container_name: nokv-node2
    command: >-
      serve --raft-config /etc/nokv/raft_config.json --scope docker --store-id 2
      --metrics-addr 0.0.0.0:9090 --metrics-allow-remote
    ports: ["127.0.0.1:20161:20160"]
    volumes: [*topology, *secrets, "node2-data:/var/lib/nokv"]
    depends_on:
      pd: {condition: service_healthy}

  node3:
    <<: *common
    container_name: nokv-node3
    command: >-
      serve --raft-config /etc/nokv/raft_config.json --scope docker --store-id 3
      --metrics-addr 0.0.0.0:9090 --metrics-allow-remote
    ports: ["127.0.0.1:20162:20160"]
    volumes: [*topology, *secrets, "node3-data:/var/lib/nokv"]
    depends_on:
      pd: {condition: service_healthy}

  redis:
    <<: *common
    container_name: nokv-redis
    command: >-
      redis --raft-config /etc/nokv/raft_config.json --addr-scope docker --addr 0.0.0.0:6380
      --metrics-addr 0.0.0.0:9090 --metrics-allow-remote
    environment:
      <<: *tls
      NOKV_PASSWORD_FILE: /var/lib/nokv-secrets/password
    ports: ["127.0.0.1:6380:6380"]
    volumes: [*topology, *secrets]
    depends_on:
      node1: {condition: service_healthy}
      node2: {condition: service_healthy}
      node3: {condition: service_healthy}

volumes:
  secrets:
  pd-data:
  node1-data:
  node2-data:
  node3-data:
