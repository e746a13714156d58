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
            "summary": "{{ $labels.member }} is not responding",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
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
            "summary": "PD has no leader",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
          }
        },
        {
          "alert": "RegionsWithoutLeader",
          "expr": "(max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{type=~\"leader_count\"})) - sum by (tidb_cluster) (tikv_raftstore_region_count{type=\"leader\"} or 0 * up{job=\"tikv\"}) > 0 or ((max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"tikv\",type=~\"region_count\"})) or max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"\",type=~\"region_count\"})) - 0) > 0) >= 2 * sum by (tidb_cluster) (tikv_raftstore_region_count{type=\"region\"} or 0 * up{job=\"tikv\"})) unless ((max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"tikv\",type=~\"store_(serving|preparing)_count\"})) or max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"\",type=~\"store_(serving|preparing)_count\"})) - 0) > count by (tidb_cluster) (up{job=\"tikv\"}))",
          "for": "45s",
          "labels": {
            "severity": "critical"
          },
          "annotations": {
            "summary": "some regions have no leader or have lost quorum",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
          }
        },
        {
          "alert": "StoreNotScraped",
          "expr": "(max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"tikv\",type=~\"store_(serving|preparing)_count\"})) or max by (tidb_cluster) (sum by (tidb_cluster, instance) (pd_cluster_status{engine=\"\",type=~\"store_(serving|preparing)_count\"})) - 0) > count by (tidb_cluster) (up{job=\"tikv\"})",
          "for": "15s",
          "labels": {
            "severity": "warning"
          },
          "annotations": {
            "summary": "Prometheus is not scraping every store, so leaderless regions cannot be detected",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard render prometheus --rules FILE --name {{ $labels.tidb_cluster }}`, and load its output and the rules into Prometheus"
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
            "summary": "a probe write failed",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
          }
        },
        {
          "alert": "CriticalFinding",
          "expr": "drillyard_finding_open{severity=\"critical\"} == 1",
          "for": "15s",
          "labels": {
            "severity": "critical"
          },
          "annotations": {
            "summary": "Drillyard found {{ $labels.cause }}{{ with $labels.subject }} ({{ . }}){{ end }}",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
          }
        },
        {
          "alert": "WarningFinding",
          "expr": "drillyard_finding_open{severity=\"warning\"} == 1",
          "for": "15s",
          "labels": {
            "severity": "warning"
          },
          "annotations": {
            "summary": "Drillyard found {{ $labels.cause }}{{ with $labels.subject }} ({{ . }}){{ end }}",
            "fix": "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
          }
        }
      ]
    }
  ]
}
