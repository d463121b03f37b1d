# Scrapes an usher cluster. Relative paths start at this file's directory.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - usher-rules.yml

scrape_configs:
  # Use one job per cluster. The rules and the dashboard expect its name to start with usher.
  - job_name: usher
    scheme: https
    authorization: &token
      type: Bearer # Prometheus 2.42 has no default for this in service discovery.
      credentials_file: usher.token
    tls_config: &ca
      ca_file: usher-ca.pem
    # Each node lists all of them. Name three, so that the list is still updated while some are down.
    http_sd_configs:
      - {url: "https://10.0.0.1:14748/v1/prometheus/targets", authorization: *token, tls_config: *ca}
      - {url: "https://10.0.0.2:14748/v1/prometheus/targets", authorization: *token, tls_config: *ca}
      - {url: "https://10.0.0.3:14748/v1/prometheus/targets", authorization: *token, tls_config: *ca}
