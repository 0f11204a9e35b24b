# Three nodes, each with a region and a home of its own, and Prometheus on one machine:
#     docker compose -f deploy/compose.yml up --build
# For looking around, not for production: `nethical dev` makes certificates and one keyring for all nodes, and its listeners listen
# on loopback only, which is why the containers share the host's network. Real nodes run `nethical node`, one a machine.
services:
  nethical:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["dev", "--data", "/var/lib/nethical/dev"]
    network_mode: host
    init: true
    stop_grace_period: 30s
    volumes:
      - nethical:/var/lib/nethical

  prometheus:
    image: prom/prometheus:v3.5.0
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--web.listen-address=127.0.0.1:9090"]
    network_mode: host
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro

volumes:
  nethical:
