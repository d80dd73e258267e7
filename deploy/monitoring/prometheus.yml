global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: duramen
    static_configs:
      - targets: ["duramen-1:7651", "duramen-2:7651", "duramen-3:7651"]
