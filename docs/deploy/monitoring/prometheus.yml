# Scrapes the monitoring port of every peer. Add your Alertmanager under `alerting`.
global:
  scrape_interval: 30s
  scrape_timeout: 20s
  evaluation_interval: 30s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: mesh
    static_configs:
      - targets: ["berlin.example.org:7402", "paris.example.org:7402", "rome.example.org:7402"]
