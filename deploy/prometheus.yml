# Scrapes the three nodes of `nethical dev`. Real clusters name their nodes' HTTP listeners here,
# with `scheme: https` and the cluster's ca.pem as `tls_config.ca_file`, or the ports of listen.health.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: nethical
    static_configs:
      - targets: ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]
