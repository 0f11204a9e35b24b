# Scrapes the three nodes of `nethical dev`. For a production cluster, list the nodes' HTTP
# addresses as targets, set `scheme: https`, and set `tls_config.ca_file` to the cluster's ca.pem.
# Alternatively, scrape the plaintext port that the setting listen.health opens.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: nethical
    static_configs:
      - targets: ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]
