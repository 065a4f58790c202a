# Prometheus alert rules. Scrape each cluster as a job of its own, with "quorate" in its name.
# Give the targets that run with --tikv-join the label role="store".
groups:
  - name: quorate
    rules:
      - alert: QuorateMajorityDown
        expr: avg by (job) (up{job=~".*quorate.*", role!="store"}) <= 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has half or more of its members down"
          description: Start them again. Force a new cluster only if their disks are lost for good.

      - alert: QuorateFinding
        expr: quorate_health_findings{job=~".*quorate.*", severity!="note", code!~"member-down|store-down|region-at-risk|region-short-of-replicas"} > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}"
          description: "`quorate ctl doctor` has the details, and `quorate explain {{ $labels.code }}` the remedy."

      # One host's reboot causes these findings. It may take 15 minutes, here and in the rules below.
      - alert: QuorateRedundancyLost
        expr: quorate_health_findings{job=~".*quorate.*", severity!="note", code=~"member-down|store-down|region-at-risk|region-short-of-replicas"} > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}"
          description: Start the missing member or store, or replace it. `quorate ctl doctor` names it.

      - alert: QuorateMemberDown
        expr: up{job=~".*quorate.*"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't be scraped"
          description: Start it again. If its disk is lost, replace the member or drain the store.

      - alert: QuorateNoLeader
        expr: etcd_server_has_leader{job=~".*quorate.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: Start or reconnect enough members for a majority; its log names those that it can't reach.

      - alert: QuorateSeveralLeaders
        expr: sum by (job) (etcd_server_is_leader{job=~".*quorate.*"}) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has more than one leader"
          description: Its members are of different clusters. Stop the clients, keep all data directories, and compare `member list` of each.

      - alert: QuorateNotScraped
        expr: absent(up{job=~".*quorate.*"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No job has quorate in its name"
          description: No other rule can fire. Rename the job, or repair its service discovery.

      - alert: QuorateFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*quorate.*"}[15m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw more than 5 leader changes in 15 minutes"
          description: Unless members were restarted, look for slow disks and links.

      - alert: QuoratePeerUnreachable
        expr: min without (Local, Remote) (etcd_network_active_peers{job=~".*quorate.*"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to another member"
          description: Check that member, its peer URL and its certificate.

      - alert: QuoratePacketLoss
        expr: max without (To) (quorate_peer_late_ratio{job=~".*quorate.*"}) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets over 1% of a peer's answers late"
          description: Find the link with `quorate ctl endpoint network --cluster`.

      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*quorate.*"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes over 100 ms for 1% of its log syncs"
          description: Give it a faster disk, or one of its own.

      - alert: QuorateApplyLag
        expr: etcd_server_proposals_committed_total{job=~".*quorate.*"} - etcd_server_proposals_applied_total{job=~".*quorate.*"} > 2500
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has over 2,500 committed entries to apply"
          description: Writes are refused at --max-apply-lag. Look at its CPU, its disk and large transactions.

      - alert: QuorateProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*quorate.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing or losing writes"
          description: Look for overload, a hung disk or a missing majority.

      - alert: QuorateClientsWait
        expr: max without (limit) (quorate_admission_waiting{job=~".*quorate.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps clients waiting at a limit"
          description: The label `limit` of quorate_admission_waiting names it; raise it or lower the load.

      - alert: QuorateQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job=~".*quorate.*"} / etcd_server_quota_backend_bytes{job=~".*quorate.*"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of its quota"
          description: Compact, delete keys, or run quorate ctl settings set quota-backend-bytes SIZE.

      - alert: QuorateTenantNearQuota
        expr: |
          max by (job, prefix) (
            quorate_quota_live_bytes{job=~".*quorate.*"} / quorate_quota_limit_bytes{job=~".*quorate.*"} > 0.8
            or (quorate_quota_live_bytes{job=~".*quorate.*"} + quorate_quota_history_bytes{job=~".*quorate.*"})
              / (2 * quorate_quota_limit_bytes{job=~".*quorate.*"}) > 0.8
            or quorate_quota_keys{job=~".*quorate.*"} / quorate_quota_limit_keys{job=~".*quorate.*"} > 0.8
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The prefix {{ $labels.prefix }} of {{ $labels.job }} uses over 80% of its quota"
          description: At 100% its puts are refused. Delete keys, compact its history, or raise it with quorate ctl quota set PREFIX. A number in place of the prefix is its row in quorate ctl quota list.

      - alert: QuorateOutOfQuota
        expr: max without (server_id) (etcd_debugging_server_alarms{job=~".*quorate.*", alarm_type="NOSPACE"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses puts under the alarm NOSPACE"
          description: Compact or delete keys; the alarm clears at 90% of the quota.

      - alert: QuorateCorrupt
        expr: max without (server_id) (etcd_debugging_server_alarms{job=~".*quorate.*", alarm_type="CORRUPT"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes under the alarm CORRUPT"
          description: Keep all data directories, and compare `quorate ctl endpoint hashkv --cluster`.

      - alert: QuorateBackupsFail
        expr: increase(quorate_backup_failures_total{job=~".*quorate.*"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing its scheduled backup"
          description: Its log says why; check the room in --backup-dir.

      - alert: QuorateQkdDegraded
        expr: quorate_qkd_links{job=~".*quorate.*",state="degraded"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has peer links without a fresh quantum key"
          description: Its log says why; check its key manager and the peer's.

      - alert: QuorateQkdRefusing
        expr: increase(quorate_qkd_refusals_total{job=~".*quorate.*"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses peer links for lack of quantum keys"
          description: Repair the key managers, or restart with --qkd-policy degrade.

      - alert: QuorateEntropySourceDropped
        expr: quorate_entropy_source_dropped{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped its entropy source"
          description: Its log says why; repair the source and restart the member.

      - alert: QuorateFewDescriptors
        expr: os_fd_used{job=~".*quorate.*"} / os_fd_limit{job=~".*quorate.*"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of its file descriptors"
          description: Raise the limit, or find the client that leaks connections.

      - alert: QuorateTestBuild
        expr: quorate_breakable{job=~".*quorate.*"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is a build that can lose data on purpose"
          description: Replace it with a build without the feature `mutants`.

  - name: quorate-stores
    rules:
      - alert: QuorateStoresDown
        expr: quorate_placement_stores_down{job=~".*quorate.*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not heard from a store"
          description: Start it again, or drain it. Until its replicas are rebuilt, a second loss may stop regions.

      - alert: QuorateStoreDiskLow
        expr: quorate_store_disk_state{job=~".*quorate.*"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has too little free space to take more regions"
          description: Add a store, or enlarge its disk.

      - alert: QuorateStoreDiskFull
        expr: quorate_store_disk_state{job=~".*quorate.*"} == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is nearly full and sheds regions"
          description: Add a store, or enlarge its disk. A store whose disk is full refuses writes that add data.

      - alert: QuorateStoreDamaged
        expr: quorate_store_damaged_replicas{job=~".*quorate.*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged replicas"
          description: Check its disk and its log, and drain it if the damage returns.

      - alert: QuorateReplicasDiffer
        expr: increase(quorate_store_checksums_differed_total{job=~".*quorate.*"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found replicas whose checksums differ"
          description: Keep all data directories; its log names the region.

      - alert: QuorateStoreWritePressure
        expr: quorate_store_write_pressure{job=~".*quorate.*"} > 500
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} writes faster than it compacts"
          description: Give it a faster disk or more CPU, or add a store.

      - alert: QuoratePlansFail
        expr: sum without (state) (increase(quorate_placement_plans_ended_total{job=~".*quorate.*", state=~"failed|rolled-back"}[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing or rolling back plans"
          description: See why with `quorate ctl region plan --all`.

      - alert: QuoratePlansWait
        expr: quorate_placement_plans{job=~".*quorate.*", state="proposed"} > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has plans that wait for approval"
          description: Approve or cancel them, or set the scheduler to `auto`.

      - alert: QuorateSchedulerPaused
        expr: max by (job) (quorate_placement_scheduler_mode{job=~".*quorate.*"}) == 2
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a paused scheduler"
          description: Nothing is balanced, repaired or drained. Set it to `auto`.
