# A cluster of one primary and two replicas. See docs/start/container.md.
#
#   PASSWORD=... docker compose up --detach

x-node: &node
  image: localhost/pinion:0.4.0
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  mem_limit: 1g
  stop_grace_period: 1m
  environment:
    PINION_CLUSTER_SEEDS: node1,node2,node3
    PINION_CLUSTER_REPLICAS: "1"
    PINION_REQUIREPASS: ${PASSWORD:?set PASSWORD}
    PINION_MAXMEMORY: 75%
    PINION_APPENDONLY: "yes"
    # Clients outside this network cannot follow redirects, so every node serves every key.
    PINION_CLUSTER_PROXY: "yes"

services:
  node1: { <<: *node, ports: ["127.0.0.1:7001:6379"], volumes: ["node1:/data"] }
  node2: { <<: *node, ports: ["127.0.0.1:7002:6379"], volumes: ["node2:/data"] }
  node3: { <<: *node, ports: ["127.0.0.1:7003:6379"], volumes: ["node3:/data"] }

volumes:
  node1:
  node2:
  node3:
