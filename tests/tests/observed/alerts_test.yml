# For `promtool test rules`. Each case is well for half an hour, in which no alert may even be pending. Then
# something goes wrong, and after an hour one alert fires.
rule_files: [alerts.yml]
tests:
- interval: 1m
  input_series:
  - {series: 'up{job="kv",instance="a"}', values: 1x30 0x30}
  - {series: 'up{job="kv",instance="c"}', values: 1x60}
  - {series: 'up{job="other",instance="b"}', values: 0x60}
  - {series: 'kv_build_info{job="kv",instance="a"}', values: 1x30}
  promql_expr_test:
  - &quiet {expr: 'count_over_time(ALERTS[30m])', eval_time: 30m, exp_samples: []}
  - &fires
    expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 60m
    exp_samples: [{labels: '{alertname="KvNodeDown"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'up{job="kv",instance="a"}', values: 1x30 0x30}
  - {series: 'kv_build_info{job="kv",instance="a"}', values: 1x30 stale}
  - {series: 'kv_raft_is_leader{job="kv",instance="a",shard="s1"}', values: 1x30 stale}
  promql_expr_test:
  - *quiet
  - <<: *fires
    expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
    exp_samples: [{labels: '{alertname="KvClusterDown"}', value: 1}, {labels: '{alertname="KvNoLeader"}', value: 1}]
- interval: 1m
  input_series:
  - {series: 'kv_peer_up{peer="n2"}', values: 1x30 0x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvPeerUnreachable"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_raft_quorum_margin{instance="a",shard="s1"}', values: 1x30 0x30}
  - {series: 'kv_raft_quorum_margin{instance="b",shard="s1"}', values: 0x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvNoReserve"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_raft_is_leader{instance="a",shard="s1"}', values: 1x30 0x30}
  - {series: 'kv_raft_is_leader{instance="b",shard="s1"}', values: 0x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvNoLeader"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_raft_leader_changes_total', values: 0x15 6x14 6+1x30}
  - {series: 'kv_raft_is_leader{shard="s1"}', values: 1x60}
  - {series: 'kv_raft_is_leader{shard="s2"}', values: 1x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvLeadersChange"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_requests_total{result="again"}', values: 0+100x60}
  - {series: 'kv_requests_total{result="no_space"}', values: 0+4x30 130+10x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvRequestsFail"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_request_duration_seconds_bucket{le="0.128"}', values: 0+100x30 3090+90x30}
  - {series: 'kv_request_duration_seconds_bucket{le="0.256"}', values: 0+100x60}
  - {series: 'kv_request_duration_seconds_bucket{le="+Inf"}', values: 0+100x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvRequestsSlow"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_peer_round_trip_seconds', values: 0.1x30 0.2x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvLinkSlow"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_wal_fsync_duration_seconds_bucket{le="0.256"}', values: 0+100x30 3090+90x30}
  - {series: 'kv_wal_fsync_duration_seconds_bucket{le="1.024"}', values: 0+100x60}
  - {series: 'kv_wal_fsync_duration_seconds_bucket{le="+Inf"}', values: 0+100x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDiskSlow"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_disk_read_duration_seconds_bucket{le="0.064"}', values: 0+100x30 3090+90x30}
  - {series: 'kv_disk_read_duration_seconds_bucket{le="0.256"}', values: 0+100x60}
  - {series: 'kv_disk_read_duration_seconds_bucket{le="+Inf"}', values: 0+100x60}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDiskReadsSlow"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_lsm_level0_tables', values: 8x30 13x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvCompactionBehind"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_disk_size_bytes', values: 1000x60}
  - {series: 'kv_disk_free_bytes', values: 300x30 290-8x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDiskFillsUp"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_disk_full', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDiskFull"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_storage_damaged', values: 0x30 1 0x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDataDamaged"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_storage_corruptions_total', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDataDamaged"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_copies_refused', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvCopyRefused"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_foreign_peers', values: 0x30 2x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvForeignCluster"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_shards_diverged', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvReplicasDiffer"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_raft_commit_index{instance="a",shard="s1"}', values: 8000+10000x60}
  - {series: 'kv_raft_applied_index{instance="b",shard="s1"}', values: 0+10000x30 300000x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvReplicaBehind"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_catch_up_restarts_total', values: 3x30 4+1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvCatchUpRestarted"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_txn_in_doubt_age_seconds', values: 2x30 62+60x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvTransactionInDoubt"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_backup_interval_seconds', values: 5x60}
  - {series: 'kv_backup_age_seconds', values: 3x30 63+60x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvBackupOld"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_backup_interval_seconds', values: 5x60}
  - {series: 'kv_backup_age_seconds', values: 3x30 stale}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvBackupOld"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_backup_failing', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvBackupFails"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_feed_lag_seconds', values: 2x30 62+60x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvFeedLags"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_requests_total{result="deadlock"}', values: 0+30x30 1020+120x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvDeadlocks"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_time_seconds', values: 0+60x30 1858+60x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvClockWrong"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_cluster_time_doubtful', values: 0x30 1x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvClusterTimeDoubtful"}', value: 1}]}
- interval: 1m
  input_series:
  - {series: 'kv_tls_certificate_days_left', values: 15x30 13x30}
  promql_expr_test:
  - *quiet
  - {<<: *fires, exp_samples: [{labels: '{alertname="KvCertificateExpires"}', value: 1}]}
