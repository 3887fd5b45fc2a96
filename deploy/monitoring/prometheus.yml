global: {scrape_interval: 5s}
rule_files: [/rules/alerts.yml]
scrape_configs:
  - job_name: kv
    static_configs:
      - targets: ["kv1:7100", "kv2:7100", "kv3:7100"]
