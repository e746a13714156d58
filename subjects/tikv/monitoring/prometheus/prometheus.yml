# Prometheus scrape configuration for cluster tikv.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: ["rules.yaml"]
scrape_configs:
  - job_name: pd
    static_configs:
      - targets: ["pd0:2379"]
        labels: {"member": "pd0", "tidb_cluster": "tikv"}
      - targets: ["pd1:2379"]
        labels: {"member": "pd1", "tidb_cluster": "tikv"}
      - targets: ["pd2:2379"]
        labels: {"member": "pd2", "tidb_cluster": "tikv"}
  - job_name: tikv
    static_configs:
      - targets: ["tikv0:20180"]
        labels: {"member": "tikv0", "tidb_cluster": "tikv"}
      - targets: ["tikv1:20180"]
        labels: {"member": "tikv1", "tidb_cluster": "tikv"}
      - targets: ["tikv2:20180"]
        labels: {"member": "tikv2", "tidb_cluster": "tikv"}
