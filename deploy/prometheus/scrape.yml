# For prometheus.yml: scrapes both nodes on their console port. In gemeld.toml, set `console.listen` to an address that
# Prometheus can reach. Then either set console.open_metrics = "everyone", or give Prometheus a viewer's API token
# (`gemel user token create`) as shown below, with the CA certificate of both consoles in ca_file
# (`state_dir`/console-ca.crt from either node, or your own).
scrape_configs:
  - job_name: gemel
    scrape_interval: 10s
    # Without this, each volume has histograms of its own, which take 12 KiB a volume.
    params: {compact: ["true"]}
    # scheme: https
    # authorization: {credentials_file: /etc/prometheus/gemel.token}
    # tls_config: {ca_file: /etc/prometheus/gemel-console-ca.crt}
    static_configs:
      - targets: ["192.0.2.1:3262", "192.0.2.2:3262"]
        labels: {cluster: main}
      # Each further cluster gets an entry with a label of its own.
      # - targets: ["198.51.100.5:3262"]
      #   labels: {cluster: dr}
