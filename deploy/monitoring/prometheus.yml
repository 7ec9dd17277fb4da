# Watches the fleet of docs/tutorials/install.md; see docs/operator/monitoring.md. Paths are relative to this file.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: fleet
    scrape_interval: 15s
    # Remove these two lines for an API without TLS, such as that of `fleet run`.
    scheme: https
    tls_config: {ca_file: fleet-ca.pem}  # a copy of ca.pem in sf_secrets_dir
    # A copy of metrics.token in sf_secrets_dir, or in the state folder of `fleet run`.
    authorization: {credentials_file: fleet.token}
    static_configs:
      # Every control host, by a name or address that its certificate has.
      - targets: ["192.0.2.10:13000"]
