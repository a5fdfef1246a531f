# promtool test rules packaging/prometheus/alerts_test.yml
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: a healthy broker alerts nobody
    interval: 1m
    input_series:
      - { series: 'up{job="klamm",instance="a"}', values: "1x60" }
      - { series: 'klamm_registered{instance="a"}', values: "1x60" }
      - { series: 'klamm_controller_known{instance="a"}', values: "1x60" }
      - { series: 'klamm_brokers{instance="a"}', values: "3x60" }
      - { series: 'klamm_brokers_active{instance="a"}', values: "3x60" }
      - { series: 'klamm_partitions_without_leader{instance="a"}', values: "0x60" }
      - { series: 'klamm_partitions_under_min_isr{instance="a"}', values: "0x60" }
      - { series: 'klamm_partitions_under_replicated{instance="a"}', values: "0x60" }
      - { series: 'klamm_log_dir_failed{instance="a",dir="/d"}', values: "0x60" }
      - { series: 'klamm_log_dir_full{instance="a",dir="/d"}', values: "0x60" }
      - { series: 'klamm_log_dir_size_bytes{instance="a",dir="/d"}', values: "1000x60" }
      - { series: 'klamm_log_dir_free_bytes{instance="a",dir="/d"}', values: "500x60" }
      - { series: 'klamm_partitions_out_of_service{instance="a"}', values: "0x60" }
      - { series: 'process_open_fds{job="klamm",instance="a"}', values: "100x60" }
      - { series: 'process_max_fds{job="klamm",instance="a"}', values: "1000x60" }
      - { series: 'klamm_transaction_oldest_seconds{instance="a"}', values: "10x60" }
      - { series: 'klamm_transaction_timeout_max_seconds{instance="a"}', values: "900x60" }
      - { series: 'klamm_group_lag_seconds{instance="a",group="g",topic="t"}', values: "1x60" }
      - { series: 'klamm_group_members{instance="a",group="g"}', values: "2x60" }
      - { series: 'klamm_request_memory_bytes{instance="a"}', values: "0x60" }
      - { series: 'klamm_request_memory_max_bytes{instance="a"}', values: "100x60" }
      - { series: 'klamm_certificate_end_timestamp_seconds{instance="a",listener="SSL"}', values: "9000000x60" }
    alert_rule_test:
      - { eval_time: 50m, alertname: KlammDown }
      - { eval_time: 50m, alertname: KlammNotRegistered }
      - { eval_time: 50m, alertname: KlammNoController }
      - { eval_time: 50m, alertname: KlammBrokerGone }
      - { eval_time: 50m, alertname: KlammPartitionsWithoutLeader }
      - { eval_time: 50m, alertname: KlammUnderMinIsr }
      - { eval_time: 50m, alertname: KlammUnderReplicated }
      - { eval_time: 50m, alertname: KlammLogDirFailed }
      - { eval_time: 50m, alertname: KlammLogDirFull }
      - { eval_time: 50m, alertname: KlammLogDirNearlyFull }
      - { eval_time: 50m, alertname: KlammLogDirFullSoon }
      - { eval_time: 50m, alertname: KlammPartitionsOutOfService }
      - { eval_time: 50m, alertname: KlammFewDescriptors }
      - { eval_time: 50m, alertname: KlammTransactionStuck }
      - { eval_time: 50m, alertname: KlammConsumersBehind }
      - { eval_time: 50m, alertname: KlammConsumersStopped }
      - { eval_time: 50m, alertname: KlammRequestMemoryFull }
      - { eval_time: 50m, alertname: KlammCertificateEnds }

  - name: a lock that is nearly always held
    interval: 1m
    input_series:
      - { series: 'klamm_shard_busy_seconds_total{instance="a",shard="0"}', values: "0+48x30" }
      - { series: 'klamm_shard_busy_seconds_total{instance="b",shard="0"}', values: "0+30x30" }
    alert_rule_test:
      - { eval_time: 8m, alertname: KlammShardSaturated }
      - eval_time: 20m
        alertname: KlammShardSaturated
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, shard: "0" }
            exp_annotations:
              summary: "Shard 0 of a holds its lock 80% of the time: requests wait for it, and more processors do not help."
              advice: "Let producers batch (linger.ms) and consumers wait (fetch.min.bytes), or move partitions to other brokers."

  - name: a broker that does not answer
    interval: 1m
    input_series:
      - { series: 'up{job="klamm",instance="a"}', values: "1x5 0x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: KlammDown
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm, instance: a }
            exp_annotations:
              summary: "The broker a does not answer on its admin port."
              advice: "Look whether its process runs, and what its log says last."

  - name: accidents of a disk, a log and the network
    interval: 1m
    input_series:
      - { series: 'klamm_log_dirs_stalled{instance="a"}', values: "0x5 1x10" }
      - { series: 'klamm_unreachable_for_followers{instance="a"}', values: "0x5 1x10" }
      - { series: 'klamm_replicas_refusing_truncation{instance="a"}', values: "0x5 1x10" }
      - { series: 'klamm_replicas_not_catching_up{instance="a"}', values: "0x5 2x10" }
      - { series: 'klamm_unsynced_age_seconds{instance="a"}', values: "1x5 90x10" }
      - { series: 'klamm_topics_with_torn_transactions{instance="a"}', values: "0x5 2x10" }
      - { series: 'klamm_topics_with_reused_offsets{instance="a"}', values: "0x5 2x10" }
      - { series: 'klamm_record_losses{instance="a"}', values: "0x5 1x10" }
    alert_rule_test:
      - { eval_time: 4m, alertname: KlammLogDirStalled }
      - eval_time: 10m
        alertname: KlammLogDirStalled
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "A disk of a hangs."
              advice: "Look at the volume and at dmesg. The broker rejoins by itself when the disk works again."
      - { eval_time: 4m, alertname: KlammBrokerUnreachable }
      - eval_time: 10m
        alertname: KlammBrokerUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "No follower can fetch from a."
              advice: "Check the firewall before its inter-broker listener, and advertised.listeners."
      - { eval_time: 4m, alertname: KlammTruncationRefused }
      - eval_time: 10m
        alertname: KlammTruncationRefused
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "1 replicas on a have committed records that their leaders lack."
              advice: "/health names them. To follow the leaders, set unclean.leader.election.enable=true on their topics."
      - { eval_time: 4m, alertname: KlammReplicasNotCatchingUp }
      - eval_time: 10m
        alertname: KlammReplicasNotCatchingUp
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "2 replicas on a are out of sync and do not get closer to their leaders."
              advice: "Compare the producers' rate with the network between the brokers, the disks, and the replication throttles."
      - { eval_time: 4m, alertname: KlammSyncsBehind }
      - eval_time: 10m
        alertname: KlammSyncsBehind
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Records on a have waited for their sync for 90 seconds."
              advice: "Look at the volume. It may be too slow for so many busy partitions. If it has time to spare, set a higher klamm.sync.rate."
      - { eval_time: 4m, alertname: KlammTransactionsMayBeTorn }
      - eval_time: 10m
        alertname: KlammTransactionsMayBeTorn
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "A power cut may have torn transactions in 2 topics of a."
              advice: "The broker's log names the topics. Check their last transactions."
      - { eval_time: 4m, alertname: KlammConsumersMayHaveSkipped }
      - eval_time: 10m
        alertname: KlammConsumersMayHaveSkipped
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Running consumers may have skipped records in 2 topics of a."
              advice: "/health names the topics. Reset the groups whose consumers check no leader epochs to the time of the outage."
      - { eval_time: 4m, alertname: KlammRecordsLost }
      - eval_time: 10m
        alertname: KlammRecordsLost
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "Partitions on a have lost committed records."
              advice: "/health names the offsets, and `klamm lost` brings kept records back. Remove a loss's folder in klamm-lost to end this alert."

  - name: a disk that fills up, is full, and then fails
    interval: 1m
    input_series:
      - { series: 'klamm_log_dir_size_bytes{instance="a",dir="/d"}', values: "1000x200" }
      - { series: 'klamm_log_dir_free_bytes{instance="a",dir="/d"}', values: "600-6x95 30x100" }
      - { series: 'klamm_log_dir_full{instance="a",dir="/d"}', values: "0x100 1x100" }
      - { series: 'klamm_log_dir_failed{instance="a",dir="/d"}', values: "0x150 1x50" }
    alert_rule_test:
      - eval_time: 80m
        alertname: KlammLogDirFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, dir: /d }
            exp_annotations:
              summary: "The disk of /d on a will be full within four hours, if it goes on like this."
              advice: "Delete topics, shorten their retention.ms, or enlarge the disk."
      - eval_time: 110m
        alertname: KlammLogDirNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, dir: /d }
            exp_annotations:
              summary: "The disk of /d on a has 3% left."
              advice: "Delete topics, shorten their retention.ms, or enlarge the disk."
      - eval_time: 110m
        alertname: KlammLogDirFull
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, dir: /d }
            exp_annotations:
              summary: "The log directory /d of a has no room: producers are refused there."
              advice: "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room."
      - eval_time: 155m
        alertname: KlammLogDirFailed
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, dir: /d }
            exp_annotations:
              summary: "The log directory /d of a failed: its partitions are offline."
              advice: "The log has the reason. Replace the disk and start the broker again."

  - name: a slow consumer, one that stopped, and a transaction that hangs
    interval: 1m
    input_series:
      - { series: 'klamm_group_lag_seconds{instance="a",group="slow",topic="t"}', values: "0+60x60" }
      - { series: 'klamm_group_members{instance="a",group="slow"}', values: "2x60" }
      - { series: 'klamm_group_lag_seconds{instance="a",group="gone",topic="t"}', values: "0+60x60" }
      - { series: 'klamm_group_members{instance="a",group="gone"}', values: "0x60" }
      - { series: 'klamm_transaction_oldest_seconds{instance="a"}', values: "0+60x60" }
      - { series: 'klamm_transaction_timeout_max_seconds{instance="a"}', values: "900x60" }
    alert_rule_test:
      - eval_time: 10m
        alertname: KlammConsumersBehind
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, group: slow, topic: t }
            exp_annotations:
              summary: "The group slow is 10m 0s behind in t."
              advice: "Look whether its consumers fail or are slow; more members help up to the number of partitions."
      - eval_time: 30m
        alertname: KlammConsumersStopped
        exp_alerts:
          - exp_labels: { severity: info, instance: a, group: gone, topic: t }
            exp_annotations:
              summary: "Nobody consumes for the group gone, which is 30m 0s behind in t."
              advice: "Start its consumers, or delete the group: klamm group delete gone"
      - eval_time: 17m
        alertname: KlammTransactionStuck
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "A transaction on a is open for 17m 0s: consumers of committed records wait for it."
              advice: "kafka-transactions.sh find-hanging names it, and abort ends it."

  - name: partitions, descriptors, memory, certificates and registration
    interval: 1m
    input_series:
      - { series: 'klamm_registered{instance="a"}', values: "0x20" }
      - { series: 'klamm_partitions_out_of_service{instance="a"}', values: "3x20" }
      - { series: 'klamm_logs_damaged{instance="a"}', values: "2x20" }
      - { series: 'process_open_fds{job="klamm",instance="a"}', values: "950x20" }
      - { series: 'process_max_fds{job="klamm",instance="a"}', values: "1000x20" }
      - { series: 'klamm_memory_pressure{instance="a"}', values: "1x20" }
      - { series: 'klamm_identity_providers_down{instance="a"}', values: "1x20" }
      - { series: 'klamm_memory_state_bytes{instance="a",state="groups"}', values: "80x20" }
      - { series: 'klamm_memory_state_capacity_bytes{instance="a",state="groups"}', values: "100x20" }
      - { series: 'klamm_memory_state_forgotten_transactional_ids_total{instance="a"}', values: "0+1x20" }
      - { series: 'klamm_memory_state_forgotten_producers_total{instance="a"}', values: "0+1x20" }
      - { series: 'klamm_request_memory_bytes{instance="a"}', values: "82x20" }
      - { series: 'klamm_request_memory_max_bytes{instance="a"}', values: "100x20" }
      - { series: 'klamm_certificate_end_timestamp_seconds{instance="a",listener="SSL"}', values: "87000x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: KlammNotRegistered
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The broker a is not registered with its cluster, so that no client is let in."
              advice: "The log says what the controller answers."
      - eval_time: 10m
        alertname: KlammPartitionsOutOfService
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "3 partitions on a are offline."
              advice: "Their disk failed, their logs are damaged, or there was no room to open them. The log names each with its reason."
      - eval_time: 10m
        alertname: KlammLogDamaged
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "2 logs on a are damaged."
              advice: "They are repaired from other replicas, if those run. The log names each, and says if it needs a person."
      - eval_time: 10m
        alertname: KlammFewDescriptors
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm, instance: a }
            exp_annotations:
              summary: "a has 95% of its descriptors in use: soon no client can connect."
              advice: "Raise the limit of open files (ulimit -n, LimitNOFILE), or look for a client that does not close connections."
      - eval_time: 10m
        alertname: KlammStateNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, state: groups }
            exp_annotations:
              summary: "The groups of a take 80% of their memory. At 100%, new ones are refused."
              advice: "Delete unused ones, let them expire sooner, or raise the container's memory limit and klamm.memory.bytes."
      - eval_time: 10m
        alertname: KlammTransactionalIdsForgotten
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a forgets recent transactional ids for lack of memory: their producers have to start again."
              advice: "Let applications reuse their transactional ids, or raise the container's memory limit and klamm.memory.bytes."
      - eval_time: 10m
        alertname: KlammProducersForgotten
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a forgets recent producers for lack of memory: a batch that one of them retries is written twice."
              advice: "Let applications reuse their producers, or raise the container's memory limit and klamm.memory.bytes."
      - eval_time: 10m
        alertname: KlammIdentityProviderDown
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a gets no keys or tokens from an identity provider."
              advice: "/health has the URL and the reason. Keys and unexpired tokens stay in use."
      - eval_time: 10m
        alertname: KlammMemoryShort
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a is close to its memory limit: SQL, Connect, tables and the proxy slow down or stop."
              advice: "Raise the container's memory limit and klamm.memory.bytes, or run fewer queries, connectors and tables."
      - eval_time: 10m
        alertname: KlammRequestMemoryFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Requests take all the memory that they may have on a: clients are read slowly."
              advice: "Raise queued.max.request.bytes, or look why requests take long: klamm_request_part_seconds_total."
      - eval_time: 10m
        alertname: KlammCertificateEnds
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, listener: SSL }
            exp_annotations:
              summary: "The certificate of the listener SSL on a ends in 1d 0h 0m 0s."
              advice: "Put a new one in its file: the broker takes it up without a restart."

  - name: a refused renewal, and an authority that ends
    interval: 1m
    input_series:
      - { series: 'klamm_certificate_refused{instance="a",listener="SSL"}', values: "1x20" }
      - { series: 'klamm_certificate_refused{instance="b",listener="SSL"}', values: "0x20" }
      - { series: 'klamm_authority_end_timestamp_seconds{instance="a",listener="SSL"}', values: "87000x20" }
      - { series: 'klamm_authority_end_timestamp_seconds{instance="b",listener="SSL"}', values: "9000000x20" }
    alert_rule_test:
      - eval_time: 10m
        alertname: KlammCertificateRefused
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, listener: SSL }
            exp_annotations:
              summary: "a has refused the new key store or trust store of SSL."
              advice: "Correct the file or the setting. Until then, the last good store stays in use, if there was one. /health has the reason."
      - eval_time: 10m
        alertname: KlammAuthorityEnds
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, listener: SSL }
            exp_annotations:
              summary: "An authority of the listener SSL on a ends in 1d 0h 0m 0s."
              advice: "Renew it in the trust store, or in the chain of the key store: docs/operate/security.md#change-the-ca."

  - name: a broker of three is gone, then another
    interval: 1m
    input_series:
      - { series: 'klamm_registered{job="klamm",instance="a"}', values: "1x40" }
      - { series: 'klamm_controller_known{job="klamm",instance="a"}', values: "1x20 0x20" }
      - { series: 'klamm_brokers{job="klamm",instance="a"}', values: "3x40" }
      - { series: 'klamm_brokers_active{job="klamm",instance="a"}', values: "3x5 2x35" }
      - { series: 'klamm_partitions_under_replicated{job="klamm",instance="a"}', values: "0x5 4x35" }
      - { series: 'klamm_partitions_under_min_isr{job="klamm",instance="a"}', values: "0x20 4x20" }
      - { series: 'klamm_partitions_without_leader{job="klamm",instance="a"}', values: "0x20 2x20" }
      - { series: 'klamm_topics_with_one_replica{job="klamm",instance="a"}', values: "2x70" }
      - { series: 'klamm_partitions_lacking_rack{job="klamm",instance="a"}', values: "5x70" }
      - { series: 'klamm_voters_gone{job="klamm",instance="a"}', values: "0x5 1x35" }
      - { series: 'klamm_stray_logs{job="klamm",instance="a"}', values: "2x70" }
      - { series: 'klamm_clock_ahead_seconds{job="klamm",instance="a"}', values: "120x70" }
    alert_rule_test:
      - eval_time: 5m
        alertname: KlammClockAhead
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: "The clock of a is 120 seconds ahead of its earlier readings or of the controller's."
              advice: "Synchronize the clocks of all nodes. Retention believes a jump after an hour, unless the controller contradicts it."
      - { eval_time: 7m, alertname: KlammVoterGone }
      - eval_time: 18m
        alertname: KlammVoterGone
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm }
            exp_annotations:
              summary: "1 voters of the controller quorum are down or behind."
              advice: "Start them; `klamm cluster` shows the state of each voter."
      - eval_time: 65m
        alertname: KlammStrayLogs
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: "a keeps 2 folders of logs that are no longer assigned to it."
              advice: "/health gives their directory and size. Delete them once you have checked that their topics lack no records."
      - { eval_time: 30m, alertname: KlammRackMissing }
      - eval_time: 65m
        alertname: KlammRackMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm }
            exp_annotations:
              summary: "5 partitions have several replicas in one rack, and none in another."
              advice: "The loss of one rack takes several of their replicas. `klamm cluster balance --execute` spreads them over the racks."
      - { eval_time: 30m, alertname: KlammSingleReplica }
      - eval_time: 65m
        alertname: KlammSingleReplica
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: "2 topics have partitions whose only replica is on a."
              advice: "They are offline while it is down, and lost with its disk. `klamm cluster balance --replication-factor 3` adds replicas."
      - eval_time: 18m
        alertname: KlammBrokerGone
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm }
            exp_annotations:
              summary: "Of 3 brokers, one or more do not take part."
              advice: "Start those that are missing; `klamm cluster` lists the active ones."
      - eval_time: 18m
        alertname: KlammUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, job: klamm, instance: a }
            exp_annotations:
              summary: "4 partitions that a leads lack a replica for ten minutes: the next loss may take records."
              advice: "Start the broker that is missing. If all run, look at the disk and the network of the one that lags: `klamm topic describe`."
      - eval_time: 18m
        alertname: KlammUnderMinIsr
      - eval_time: 30m
        alertname: KlammUnderMinIsr
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm, instance: a }
            exp_annotations:
              summary: "4 partitions on a refuse producers with acks=all: too few replicas are in sync."
              advice: "Start the brokers that hold the others, or lower min.insync.replicas."
      - eval_time: 30m
        alertname: KlammPartitionsWithoutLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm }
            exp_annotations:
              summary: "2 partitions have no leader: they can be neither read nor written."
              advice: "Start the brokers that hold their replicas; `klamm topic describe` names them."
      - eval_time: 30m
        alertname: KlammNoController
        exp_alerts:
          - exp_labels: { severity: critical, job: klamm, instance: a }
            exp_annotations:
              summary: "a knows no controller: no topic can be changed, and no partition gets another leader."
              advice: "More than half of the controllers have to run and reach each other. Start those that are down, and check the network between them."

  - name: refused clients, a failed connector and a failed query
    interval: 1m
    input_series:
      - { series: 'klamm_connections_left{instance="a"}', values: "9x5" }
      - { series: 'klamm_connections_max{instance="a"}', values: "100x5" }
      - { series: 'klamm_connector_failed{job="klamm",instance="a",connector="c"}', values: "1x5" }
      - { series: 'klamm_connector_failed{job="klamm",instance="b",connector="c"}', values: "1x5" }
      - { series: 'klamm_connector_failed{job="klamm",instance="a",connector="good"}', values: "0x5" }
      - { series: 'klamm_connector_incomplete{job="klamm",instance="a",connector="c"}', values: "1x5" }
      - { series: 'klamm_connector_blocks_updates{job="klamm",instance="a",connector="c"}', values: "1x5" }
      - { series: 'klamm_query_dropping{instance="a",query="Q"}', values: "1x5" }
      - { series: 'klamm_query_stalled{instance="a",query="Q"}', values: "1x5" }
      - { series: 'klamm_query_failed{instance="a",query="Q"}', values: "1x5" }
      - { series: 'klamm_names_hidden{instance="a"}', values: "1x5" }
      - { series: 'klamm_names_hidden{instance="b"}', values: "0x5" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KlammFewConnectionsLeft"}', value: 1 }
          - { labels: '{alertname="KlammConnectorFailed"}', value: 1 }
          - { labels: '{alertname="KlammConnectorIncomplete"}', value: 1 }
          - { labels: '{alertname="KlammConnectorBlocksUpdates"}', value: 1 }
          - { labels: '{alertname="KlammQueryDropsRows"}', value: 1 }
          - { labels: '{alertname="KlammQueryStalled"}', value: 1 }
          - { labels: '{alertname="KlammQueryFailed"}', value: 1 }
          - { labels: '{alertname="KlammNamesHidden"}', value: 1 }

  - name: lost and skipped records
    interval: 1m
    input_series:
      - { series: 'klamm_records_recent_loss{instance="a",part="sink",name="s",reason="refused",kind="tolerated"}', values: "7x5" }
      - { series: 'klamm_records_recent_loss{instance="b",part="sink",name="s",reason="refused",kind="tolerated"}', values: "7x5" }
      - { series: 'klamm_records_recent_loss{instance="a",part="group",name="g",reason="deleted",kind="lost"}', values: "5x5" }
      - { series: 'klamm_records_recent_loss{instance="a",part="query",name="Q",reason="late",kind="lost"}', values: "2x5" }
      - { series: 'klamm_query_dropping{instance="a",query="Q"}', values: "1 0 0 0 0" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KlammRecordsSkipped"}', value: 1 }
          - { labels: '{alertname="KlammRecordsMissed"}', value: 1 }
          - { labels: '{alertname="KlammQueryDropsRows"}', value: 1 }

  - name: brokers under the operator's PodMonitor
    interval: 1m
    input_series:
      - { series: 'up{job="shop/my-kafka",instance="a"}', values: "0x20" }
      - { series: 'up{job="shop/web",instance="c"}', values: "0x20" }
      - { series: 'process_open_fds{job="shop/my-kafka",instance="b"}', values: "950x20" }
      - { series: 'process_max_fds{job="shop/my-kafka",instance="b"}', values: "1000x20" }
      - { series: 'klamm_state_topics_at_risk{job="shop/my-kafka",instance="b"}', values: "1x20" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="KlammDown"}', value: 1 }
          - { labels: '{alertname="KlammFewDescriptors"}', value: 1 }
          - { labels: '{alertname="KlammStateTopicAtRisk"}', value: 1 }

  - name: a password that was changed only in the Secret
    interval: 1m
    input_series:
      - { series: 'klamm_secrets_not_applied{instance="a"}', values: "1x40" }
    alert_rule_test:
      - { eval_time: 29m, alertname: KlammSecretNotApplied }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="KlammSecretNotApplied"}', value: 1 }

  - name: backups that go on without a partition
    interval: 1m
    input_series:
      - { series: 'klamm_backup_failing{instance="a"}', values: "1x30" }
    alert_rule_test:
      - { eval_time: 14m, alertname: KlammBackupFailing }
      - eval_time: 16m
        alertname: KlammBackupFailing
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The backups of a fail, lack something, or cannot be deleted."
              advice: "`klamm storage` says why."

  - name: a backup that is late
    interval: 1m
    input_series:
      - { series: 'klamm_backup_lag_seconds{instance="a"}', values: "0+60x30" }
      - { series: 'klamm_backup_interval_seconds{instance="a"}', values: "60x30" }
    alert_rule_test:
      - { eval_time: 16m, alertname: KlammBackupBehind }
      - eval_time: 19m
        alertname: KlammBackupBehind
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The backup of a is over 15 minutes late."
              advice: "`klamm storage` says why. A backup needs the store and the controller."

  - name: a standby that loses its primary, and takes over
    interval: 1m
    input_series:
      - { series: 'klamm_standby{instance="a"}', values: "1x9 0x10" }
      - { series: 'klamm_mirror_contact_seconds{instance="a"}', values: "0 0+60x8 0x10" }
      - { series: 'klamm_standby_cut_age_seconds{instance="a"}', values: "2 2+60x8 -1x10" }
      - { series: 'klamm_standby_failover_unannounced{instance="a"}', values: "0x9 1x10" }
    alert_rule_test:
      - { eval_time: 1m, alertname: KlammMirrorBehind }
      - eval_time: 5m
        alertname: KlammMirrorBehind
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The mirrors on a are behind, or are not copied."
              advice: "`klamm standby` lists the problems of a link, and `klamm mirror` prints its own."
      - eval_time: 5m
        alertname: KlammStandbyCutOld
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The standby a has no complete cut from the last minute."
              advice: "A new standby has to copy all records first. Otherwise `klamm standby` says what is wrong."
      - { eval_time: 15m, alertname: KlammStandbyCutOld }
      - eval_time: 15m
        alertname: KlammFailoverUnannounced
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The old primary of a does not know of the failover."
              advice: "Keep clients away from it. If it is gone for good, run `klamm standby remove`."

  - name: a standby that copies a topic again
    interval: 1m
    input_series:
      - { series: 'klamm_standby_topics_incomplete{instance="a"}', values: "1 0 1x5" }
    alert_rule_test:
      - { eval_time: 1m, alertname: KlammStandbyTopicsIncomplete }
      - eval_time: 5m
        alertname: KlammStandbyTopicsIncomplete
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The standby a lacks topics that it copies again."
              advice: "`klamm standby` names them. A failover now would leave them empty or incomplete."

  - name: a primary that starts without its standby
    interval: 1m
    input_series:
      - { series: 'klamm_standby_primary_unconfirmed{instance="a"}', values: "1 0 1x5" }
    alert_rule_test:
      - { eval_time: 1m, alertname: KlammPrimaryUnconfirmed }
      - eval_time: 5m
        alertname: KlammPrimaryUnconfirmed
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "a is not confirmed as the primary: its standby may have taken over."
              advice: "If there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`."

  - name: a store that is down
    interval: 1m
    input_series:
      - { series: 'klamm_tier_failing{instance="a"}', values: "1x30" }
      - { series: 'klamm_tier_lag_seconds{instance="a"}', values: "0+60x30" }
    alert_rule_test:
      - { eval_time: 4m, alertname: KlammTierFailing }
      - { eval_time: 15m, alertname: KlammTierBehind }
      - eval_time: 6m
        alertname: KlammTierFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Calls of a to the bucket fail."
              advice: "Segments stay on the disk meanwhile. `/health` says whether the store fails, or another cluster owns the prefix. `klamm doctor` tries the store."
      - eval_time: 18m
        alertname: KlammTierBehind
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "A segment of a has waited over 15 minutes for its upload: the disks fill up."
              advice: "Look at the store, at remote.log.manager.copy.max.bytes.per.second, and for a transaction that stays open."
