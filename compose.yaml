# Three nodes without TLS, for this machine alone. `--profile monitoring` adds Prometheus and Grafana.
name: kv

x-image: &image
  image: ${KV_IMAGE:-kv}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-node: &node
  <<: *image
  restart: unless-stopped
  environment:
    KV_NODE_FOUNDERS: kv1:7101,kv2:7101,kv3:7101
    KV_NODE_INSECURE: "true"
    KV_NODE_MEMORY: 512MiB
    KV_NODE_REDIS: 0.0.0.0:6379
    KV_NODE_ETCD: 0.0.0.0:2379

services:
  kv1:
    <<: *node
    # Only one service builds the shared image: parallel builds of one tag can fail with "already exists".
    build: .
    command: [start, --name, kv1, --etcd-advertise, "127.0.0.1:2379"]
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7100:7100", "127.0.0.1:6379:6379", "127.0.0.1:2379:2379"]
    volumes: ["kv1:/data"]
  kv2:
    <<: *node
    command: [start, --name, kv2, --etcd-advertise, "127.0.0.1:2380"]
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:2380:2379"]
    volumes: ["kv2:/data"]
  kv3:
    <<: *node
    command: [start, --name, kv3, --etcd-advertise, "127.0.0.1:2381"]
    ports: ["127.0.0.1:7103:7101", "127.0.0.1:2381:2379"]
    volumes: ["kv3:/data"]

  # Writes the alerts and boards that fit this image.
  rules:
    <<: *image
    profiles: [monitoring]
    command: [monitoring, /data]
    volumes: ["rules:/data"]
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    depends_on: &rules {rules: {condition: service_completed_successfully}}
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["rules:/rules:ro", "./deploy/monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro"]
  grafana:
    image: grafana/grafana:12.1.0
    profiles: [monitoring]
    depends_on: *rules
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true"}
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - rules:/rules:ro
      - ./deploy/monitoring/boards.yml:/etc/grafana/provisioning/dashboards/kv.yml:ro
      - ./deploy/monitoring/source.yml:/etc/grafana/provisioning/datasources/kv.yml:ro

volumes: {kv1: {}, kv2: {}, kv3: {}, rules: {}}
