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
    authorization:
      credentials_file: usher.token
    tls_config:
      ca_file: usher-ca.pem
    static_configs:
      - targets: ["10.0.0.1:14748", "10.0.0.2:14748", "10.0.0.3:14748"]
