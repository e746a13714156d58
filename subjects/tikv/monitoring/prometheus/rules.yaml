{
  "groups": [
    {
      "name": "drillyard",
      "rules": [
        {
          "alert": "MemberDown",
          "expr": "up{job=~\"pd|tikv\"} == 0",
          "for": "15s",
          "labels": {
            "severity": "warning"
          },
          "annotations": {
            "summary": "{{ $labels.member }} does not answer",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}`: it names the cause and its fix"
          }
        },
        {
          "alert": "PdWithoutLeader",
          "expr": "count by (tidb_cluster) (up{job=\"pd\"}) unless on (tidb_cluster) etcd_server_is_leader == 1",
          "for": "15s",
          "labels": {
            "severity": "critical"
          },
          "annotations": {
            "summary": "no member of PD leads",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}`: it names the cause and its fix"
          }
        },
        {
          "alert": "RegionsWithoutLeader",
          "expr": "(max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{type=~\"leader_count\"})) - sum by (tidb_cluster) (tikv_raftstore_region_count{type=\"leader\"} or 0 * up{job=\"tikv\"}) > 0 or (max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{type=~\"region_count\"})) > 0) >= 2 * sum by (tidb_cluster) (tikv_raftstore_region_count{type=\"region\"} or 0 * up{job=\"tikv\"})) unless (max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{type=~\"store_(serving|preparing)_count\"})) > count by (tidb_cluster) (up{job=\"tikv\"}))",
          "for": "45s",
          "labels": {
            "severity": "critical"
          },
          "annotations": {
            "summary": "regions have no leader or no quorum",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}`: it names the cause and its fix"
          }
        },
        {
          "alert": "StoreNotScraped",
          "expr": "max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{type=~\"store_(serving|preparing)_count\"})) > count by (tidb_cluster) (up{job=\"tikv\"})",
          "for": "15s",
          "labels": {
            "severity": "warning"
          },
          "annotations": {
            "summary": "PD knows more stores than Prometheus, so regions without a leader are not noticed",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard render prometheus --name {{ $labels.tidb_cluster }}`, and give Prometheus its output"
          }
        },
        {
          "alert": "WritesFail",
          "expr": "drillyard_gate_open{gate=\"data-path\"} == 0",
          "for": "15s",
          "labels": {
            "severity": "critical"
          },
          "annotations": {
            "summary": "a write did not succeed",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}`: it names the cause and its fix"
          }
        }
      ]
    }
  ]
}
