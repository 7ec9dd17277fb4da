# What Prometheus needs to watch fleet, as a start: every control host, the alerts beside this file.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: fleet
    scrape_interval: 15s
    # Where METRICS_TOKEN is set on the control hosts:
    # authorization: {credentials_file: /etc/prometheus/fleet.token}
    static_configs:
      - targets: ["127.0.0.1:13000"]
