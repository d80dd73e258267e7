# Three nodes for development, WITHOUT encryption or authentication. All ports are published on
# loopback only. docs/operate/deploy.md has the addresses.
#
#   cargo xtask dist
#   docker compose -f deploy/compose.yaml up -d
#   docker compose -f deploy/compose.yaml --profile monitoring up -d

x-node: &node
  build: ../target/dist
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]

x-settings: &settings
  DURAMEN_INSECURE: "true"
  DURAMEN_SEED: duramen-1:7650,duramen-2:7650,duramen-3:7650
  # A published port does not count as a local connection, which the console requires by default.
  DURAMEN_HTTP_ACCESS: all
  # For other containers.
  DURAMEN_LISTEN: 0.0.0.0:7650
  # For programs on the host.
  DURAMEN_EXTERNAL_LISTEN: 0.0.0.0:7750
  DURAMEN_KAFKA_EXTERNAL_LISTEN: 0.0.0.0:9094

services:
  duramen-1:
    <<: *node
    environment:
      <<: *settings
      DURAMEN_ID: "1"
      DURAMEN_ADVERTISE: duramen-1:7650
      DURAMEN_ADVERTISE_HTTP: duramen-1:7651
      DURAMEN_ADVERTISE_PEER: duramen-1:7652
      DURAMEN_EXTERNAL_ADVERTISE: 127.0.0.1:7650
      DURAMEN_KAFKA_EXTERNAL_ADVERTISE: 127.0.0.1:9092
    ports: ["127.0.0.1:7650:7750", "127.0.0.1:7651:7651", "127.0.0.1:9092:9094"]
    volumes: ["duramen-1:/data"]

  duramen-2:
    <<: *node
    environment:
      <<: *settings
      DURAMEN_ID: "2"
      DURAMEN_ADVERTISE: duramen-2:7650
      DURAMEN_ADVERTISE_HTTP: duramen-2:7651
      DURAMEN_ADVERTISE_PEER: duramen-2:7652
      DURAMEN_EXTERNAL_ADVERTISE: 127.0.0.1:7660
      DURAMEN_KAFKA_EXTERNAL_ADVERTISE: 127.0.0.1:7663
    ports: ["127.0.0.1:7660:7750", "127.0.0.1:7661:7651", "127.0.0.1:7663:9094"]
    volumes: ["duramen-2:/data"]

  duramen-3:
    <<: *node
    environment:
      <<: *settings
      DURAMEN_ID: "3"
      DURAMEN_ADVERTISE: duramen-3:7650
      DURAMEN_ADVERTISE_HTTP: duramen-3:7651
      DURAMEN_ADVERTISE_PEER: duramen-3:7652
      DURAMEN_EXTERNAL_ADVERTISE: 127.0.0.1:7670
      DURAMEN_KAFKA_EXTERNAL_ADVERTISE: 127.0.0.1:7673
    ports: ["127.0.0.1:7670:7750", "127.0.0.1:7671:7651", "127.0.0.1:7673:9094"]
    volumes: ["duramen-3:/data"]

  prometheus:
    profiles: [monitoring]
    image: docker.io/prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./monitoring:/etc/prometheus:ro"]

  grafana:
    profiles: [monitoring]
    image: docker.io/grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/duramen.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./monitoring/grafana-board.json:/etc/grafana/duramen.json:ro
      - ./monitoring/grafana-source.yml:/etc/grafana/provisioning/datasources/duramen.yml:ro

volumes:
  duramen-1:
  duramen-2:
  duramen-3:
