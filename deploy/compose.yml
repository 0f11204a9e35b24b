# Runs three nodes, each in its own region, and Prometheus on one machine:
#     docker compose -f deploy/compose.yml up --build
# The admin token is in the container's volume, so run the CLI there:
#     docker compose -f deploy/compose.yml exec nethical nethical status
#
# Use this setup for evaluation only. `nethical dev` generates the certificates and one keyring for
# all nodes. It listens only on loopback, so the containers use the host's network. In production,
# run one `nethical node` process per host.
services:
  nethical:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["dev", "--data", "/var/lib/nethical/dev"]
    network_mode: host
    init: true
    stop_grace_period: 40s
    volumes:
      - nethical:/var/lib/nethical

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    network_mode: host
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro

volumes:
  nethical:
