# A Prometheus configuration for one klamm cluster. alerts.yml and the dashboard select the two job names.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

# With an authorizer, a scrape without a login gets totals in place of the series that name topics and groups. The alerts still fire.
# For the names, add this to both jobs, with a user that may describe the cluster, its topics and its groups:
#   basic_auth: { username: prometheus, password_file: prometheus.password }
scrape_configs:
  # The `http.listen` address of every node.
  - job_name: klamm
    static_configs:
      - targets: ["127.0.0.1:9644", "127.0.0.1:9645", "127.0.0.1:9646"]

  # Each of these brokers polls the whole cluster, so two are enough.
  - job_name: klamm-lag
    metrics_path: /lag/metrics
    static_configs:
      - targets: ["127.0.0.1:9644", "127.0.0.1:9645"]
