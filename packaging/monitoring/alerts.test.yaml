# For `promtool test rules`: each alert fires for the instance "bad", and none for the instance "good".
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate-bad",instance="0"}', values: 1x40}
      - {series: 'up{job="quorate-bad",instance="1"}', values: 0x40}
      - {series: 'up{job="quorate-bad",instance="2"}', values: 0x40}
      - {series: 'up{job="quorate-good",instance="0"}', values: 1x40}
      - {series: 'up{job="quorate-good",instance="1"}', values: 1x40}
      - {series: 'up{job="quorate-good",instance="2"}', values: 0x40}
      - {series: 'up{job="quorate-good",instance="3",role="store"}', values: 0x40}
      - {series: 'up{job="quorate-bad",instance="3",role="store"}', values: 1x40}
      - {series: 'up{job="quorate-bad",instance="4",role="store"}', values: 1x40}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="QuorateMajorityDown", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{job="quorate-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="bad"}', values: 0x40}
      - {series: 'up{job="quorate",instance="good"}', values: 1x28 0x11}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateMemberDown", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="quorate",instance="bad"}', values: 0x40}
      - {series: 'etcd_server_has_leader{job="quorate",instance="good"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateNoLeader", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="bad"}', values: 0+1x40}
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="good"}', values: 1x20 4x19}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateFrequentElections", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_network_active_peers{Remote="1",job="quorate",instance="bad"}', values: 0x40}
      - {series: 'etcd_network_active_peers{Remote="1",job="quorate",instance="good"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuoratePeerUnreachable", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_peer_late_ratio{To="1",job="quorate",instance="bad"}', values: 0.05x40}
      - {series: 'quorate_peer_late_ratio{To="1",job="quorate",instance="good"}', values: 0.005x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuoratePacketLoss", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.064",job="quorate",instance="bad"}', values: 0+90x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.064",job="quorate",instance="good"}', values: 0+100x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.256",job="quorate",instance="bad"}', values: 0+100x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.256",job="quorate",instance="good"}', values: 0+100x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf",job="quorate",instance="bad"}', values: 0+100x40}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf",job="quorate",instance="good"}', values: 0+100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateSlowDisk", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_committed_total{job="quorate",instance="bad"}', values: 4000x40}
      - {series: 'etcd_server_proposals_committed_total{job="quorate",instance="good"}', values: 4000x40}
      - {series: 'etcd_server_proposals_applied_total{job="quorate",instance="bad"}', values: 1000x40}
      - {series: 'etcd_server_proposals_applied_total{job="quorate",instance="good"}', values: 3000x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateApplyLag", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="quorate",instance="bad"}', values: 0+60x40}
      - {series: 'etcd_server_proposals_failed_total{job="quorate",instance="good"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateProposalsFail", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_admission_waiting{limit="proposals",job="quorate",instance="bad"}', values: 9x40}
      - {series: 'quorate_admission_waiting{limit="proposals",job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateClientsWait", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate",instance="bad"}', values: 90x40}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate",instance="good"}', values: 70x40}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate",instance="bad"}', values: 100x40}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate",instance="good"}', values: 100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateQuotaNearlyFull", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  # With its history, a prefix may take twice its quota. Any limit is enough.
  - interval: 1m
    input_series:
      - {series: 'quorate_quota_live_bytes{job="quorate",instance="0",prefix="/bytes/"}', values: 50x40}
      - {series: 'quorate_quota_history_bytes{job="quorate",instance="0",prefix="/bytes/"}', values: 120x40}
      - {series: 'quorate_quota_live_bytes{job="quorate",instance="0",prefix="/live/"}', values: 90x40}
      - {series: 'quorate_quota_history_bytes{job="quorate",instance="0",prefix="/live/"}', values: 0x40}
      - {series: 'quorate_quota_limit_bytes{job="quorate",instance="0",prefix="/live/"}', values: 100x40}
      - {series: 'quorate_quota_limit_bytes{job="quorate",instance="0",prefix="/bytes/"}', values: 100x40}
      - {series: 'quorate_quota_keys{job="quorate",instance="0",prefix="/bytes/"}', values: 1x40}
      - {series: 'quorate_quota_limit_keys{job="quorate",instance="0",prefix="/bytes/"}', values: 10x40}
      - {series: 'quorate_quota_live_bytes{job="quorate",instance="0",prefix="/keys/"}', values: 1x40}
      - {series: 'quorate_quota_history_bytes{job="quorate",instance="0",prefix="/keys/"}', values: 0x40}
      - {series: 'quorate_quota_limit_bytes{job="quorate",instance="0",prefix="/keys/"}', values: 100x40}
      - {series: 'quorate_quota_keys{job="quorate",instance="0",prefix="/keys/"}', values: 9x40}
      - {series: 'quorate_quota_limit_keys{job="quorate",instance="0",prefix="/keys/"}', values: 10x40}
      - {series: 'quorate_quota_live_bytes{job="quorate",instance="0",prefix="/good/"}', values: 40x40}
      - {series: 'quorate_quota_history_bytes{job="quorate",instance="0",prefix="/good/"}', values: 110x40}
      - {series: 'quorate_quota_limit_bytes{job="quorate",instance="0",prefix="/good/"}', values: 100x40}
      - {series: 'quorate_quota_keys{job="quorate",instance="0",prefix="/good/"}', values: 900x40}
    promql_expr_test:
      - expr: count by (prefix) (ALERTS{alertname="QuorateTenantNearQuota", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{prefix="/bytes/"}', value: 1}, {labels: '{prefix="/keys/"}', value: 1}, {labels: '{prefix="/live/"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{alarm_type="NOSPACE",job="quorate",instance="bad"}', values: 1x40}
      - {series: 'etcd_debugging_server_alarms{alarm_type="NOSPACE",job="quorate",instance="good"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateOutOfQuota", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{alarm_type="CORRUPT",job="quorate",instance="bad"}', values: 1x40}
      - {series: 'etcd_debugging_server_alarms{alarm_type="CORRUPT",job="quorate",instance="good"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateCorrupt", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_backup_failures_total{job="quorate",instance="bad"}', values: 0+1x40}
      - {series: 'quorate_backup_failures_total{job="quorate",instance="good"}', values: 0x27 1x12}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateBackupsFail", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_qkd_links{job="quorate",instance="bad",state="degraded"}', values: 4x40}
      - {series: 'quorate_qkd_links{job="quorate",instance="good",state="degraded"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateQkdDegraded", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_qkd_refusals_total{job="quorate",instance="bad"}', values: 0+1x40}
      - {series: 'quorate_qkd_refusals_total{job="quorate",instance="good"}', values: 0x27 1x12}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateQkdRefusing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_entropy_source_dropped{job="quorate",instance="bad"}', values: 1x40}
      - {series: 'quorate_entropy_source_dropped{job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateEntropySourceDropped", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'os_fd_used{job="quorate",instance="bad"}', values: 90x40}
      - {series: 'os_fd_used{job="quorate",instance="good"}', values: 70x40}
      - {series: 'os_fd_limit{job="quorate",instance="bad"}', values: 100x40}
      - {series: 'os_fd_limit{job="quorate",instance="good"}', values: 100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateFewDescriptors", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_breakable{job="quorate",instance="bad"}', values: 1x40}
      - {series: 'quorate_breakable{job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateTestBuild", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'etcd_server_is_leader{job="quorate-bad",instance="0"}', values: 1x40}
      - {series: 'etcd_server_is_leader{job="quorate-bad",instance="1"}', values: 1x40}
      - {series: 'etcd_server_is_leader{job="quorate-good",instance="0"}', values: 1x30 0x9}
      - {series: 'etcd_server_is_leader{job="quorate-good",instance="1"}', values: 0x29 1x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="QuorateSeveralLeaders", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{job="quorate-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="quorate"}', values: 1x10}
      - {series: 'up{job="kubernetes-pods"}', values: 1x40}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorateNotScraped", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count(ALERTS{alertname="QuorateNotScraped", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_placement_stores_down{job="quorate",instance="bad"}', values: 1x40}
      - {series: 'quorate_placement_stores_down{job="quorate",instance="good"}', values: 1x10 0x29}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateStoresDown", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_store_disk_state{job="quorate",instance="bad"}', values: 1x40}
      - {series: 'quorate_store_disk_state{job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateStoreDiskLow", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_store_disk_state{job="quorate",instance="bad"}', values: 2x40}
      - {series: 'quorate_store_disk_state{job="quorate",instance="good"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateStoreDiskFull", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_store_damaged_replicas{job="quorate",instance="bad"}', values: 1x40}
      - {series: 'quorate_store_damaged_replicas{job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateStoreDamaged", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_store_checksums_differed_total{job="quorate",instance="bad"}', values: 0x10 1x29}
      - {series: 'quorate_store_checksums_differed_total{job="quorate",instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateReplicasDiffer", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_store_write_pressure{job="quorate",instance="bad"}', values: 800x40}
      - {series: 'quorate_store_write_pressure{job="quorate",instance="good"}', values: 100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateStoreWritePressure", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_placement_plans_ended_total{job="quorate",state="rolled-back",instance="bad"}', values: 0+1x40}
      - {series: 'quorate_placement_plans_ended_total{job="quorate",state="rolled-back",instance="good"}', values: 1x20 2x19}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuoratePlansFail", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_placement_plans{job="quorate",state="proposed",instance="bad"}', values: 1x40}
      - {series: 'quorate_placement_plans{job="quorate",state="proposed",instance="good"}', values: 0x20 1x19}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuoratePlansWait", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_placement_scheduler_mode{job="quorate-bad"}', values: 2x40}
      - {series: 'quorate_placement_scheduler_mode{job="quorate-good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="QuorateSchedulerPaused", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{job="quorate-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_health_findings{job="quorate",instance="bad",code="certificate-expired",severity="critical"}', values: 1x40}
      - {series: 'quorate_health_findings{job="quorate",instance="good",code="even-voters",severity="note"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance, severity) (ALERTS{alertname="QuorateFinding", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad",severity="critical"}', value: 1}]

  # One of three members is down: nothing fires while it may be rebooting.
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="0"}', values: 1x40}
      - {series: 'up{job="quorate",instance="1"}', values: 1x40}
      - {series: 'up{job="quorate",instance="2"}', values: 0x40}
      - {series: 'etcd_network_active_peers{job="quorate",instance="0",Local="a",Remote="c"}', values: 0x40}
      - {series: 'quorate_placement_stores_down{job="quorate",instance="0"}', values: 1x40}
      - {series: 'quorate_health_findings{job="quorate",instance="0",code="member-down",severity="critical"}', values: 1x40}
      - {series: 'quorate_health_findings{job="quorate",instance="0",code="region-at-risk",severity="critical"}', values: 1x40}
      - {series: 'quorate_health_findings{job="quorate",instance="0",code="store-down",severity="warning"}', values: 1x40}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 14m
        exp_samples: []
      - expr: count by (severity) (ALERTS{alertname="QuorateRedundancyLost", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{severity="critical"}', value: 2}, {labels: '{severity="warning"}', value: 1}]
