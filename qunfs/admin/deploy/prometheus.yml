global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: qunfs-replicas
    static_configs:
      - targets: @TARGETS@
  - job_name: qunfs-mounts
    static_configs:
      - targets: @MOUNTS@  # add "HOST:PORT" of each mount with -o metrics=, and of each NFS server with --metrics
  - job_name: qunfs-upkeep
    static_configs:
      - targets: @UPKEEP@  # with replicated contents: "HOST:PORT" of each qunfs upkeep --metrics
