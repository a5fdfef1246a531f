# Alert rules for Klamm. Names and limits are those of the problems that /health/ready tells, in the same words.
# packaging/prometheus/test checks them. The job is `klamm`, or NAMESPACE/NAME-kafka under the operator's PodMonitor.
groups:
  - name: klamm
    rules:
      - alert: KlammDown
        expr: up{job=~"klamm|.+/.+-kafka"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The broker {{ $labels.instance }} does not answer on its admin port."
          advice: "Look whether its process runs, and what its log says last."

      - alert: KlammNotRegistered
        expr: klamm_registered == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The broker {{ $labels.instance }} is not registered with its cluster, so that no client is let in."
          advice: "The log says what the controller answers."

      - alert: KlammTierFailing
        expr: klamm_tier_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Calls of {{ $labels.instance }} to the bucket fail."
          advice: "Segments stay on the disk meanwhile. `/health` says whether the store fails, or another cluster owns the prefix. `klamm doctor` tries the store."

      - alert: KlammTierBehind
        expr: klamm_tier_lag_seconds > 900
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A segment of {{ $labels.instance }} has waited over 15 minutes for its upload: the disks fill up."
          advice: "Look at the store, at remote.log.manager.copy.max.bytes.per.second, and for a transaction that stays open."

      - alert: KlammBackupBehind
        expr: klamm_backup_lag_seconds > klamm_backup_interval_seconds + 900
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The backup of {{ $labels.instance }} is over 15 minutes late."
          advice: "`klamm storage` says why. A backup needs the store and the controller."

      - alert: KlammMirrorBehind
        expr: klamm_mirror_contact_seconds > 30 or klamm_mirror_lag_seconds > 300 or klamm_mirror_problems > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The mirrors on {{ $labels.instance }} are behind, or are not copied."
          advice: "`klamm standby` lists the problems of a link, and `klamm mirror` prints its own."

      - alert: KlammStandbyCutOld
        expr: klamm_standby == 1 and (klamm_standby_cut_age_seconds > 60 or klamm_standby_cut_age_seconds < 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The standby {{ $labels.instance }} has no complete cut from the last minute."
          advice: "A new standby has to copy all records first. Otherwise `klamm standby` says what is wrong."

      - alert: KlammStandbyTopicsIncomplete
        expr: klamm_standby_topics_incomplete > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The standby {{ $labels.instance }} lacks topics that it copies again."
          advice: "`klamm standby` names them. A failover now would leave them empty or incomplete."

      - alert: KlammFailoverUnannounced
        expr: klamm_standby_failover_unannounced > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The old primary of {{ $labels.instance }} does not know of the failover."
          advice: "Keep clients away from it. If it is gone for good, run `klamm standby remove`."

      - alert: KlammPrimaryUnconfirmed
        expr: klamm_standby_primary_unconfirmed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not confirmed as the primary: its standby may have taken over."
          advice: "If there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`."

      - alert: KlammBackupFailing
        expr: klamm_backup_failing > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "The backups of {{ $labels.instance }} fail, lack something, or cannot be deleted."
          advice: "`klamm storage` says why."

      - alert: KlammNoController
        expr: klamm_controller_known == 0 and klamm_registered == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no controller: no topic can be changed, and no partition gets another leader."
          advice: "More than half of the controllers have to run and reach each other. Start those that are down, and check the network between them."

      - alert: KlammBrokerGone
        expr: max by (job) (klamm_brokers) > max by (job) (klamm_brokers_active)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Of {{ $value }} brokers, one or more do not take part."
          advice: "Start those that are missing; `klamm cluster` lists the active ones."

      - alert: KlammVoterGone
        expr: max by (job) (klamm_voters_gone) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} voters of the controller quorum are down or behind."
          advice: "Start them; `klamm cluster` shows the state of each voter."

      - alert: KlammClockAhead
        expr: klamm_clock_ahead_seconds > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} seconds ahead of its earlier readings or of the controller's."
          advice: "Synchronize the clocks of all nodes. Retention believes a jump after an hour, unless the controller contradicts it."

      - alert: KlammStrayLogs
        expr: klamm_stray_logs > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value }} folders of logs that are no longer assigned to it."
          advice: "/health gives their directory and size. Delete them once you have checked that their topics lack no records."

      - alert: KlammPartitionsWithoutLeader
        expr: max by (job) (klamm_partitions_without_leader) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader: they can be neither read nor written."
          advice: "Start the brokers that hold their replicas; `klamm topic describe` names them."

      - alert: KlammUnderMinIsr
        expr: klamm_partitions_under_min_isr > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} refuse producers with acks=all: too few replicas are in sync."
          advice: "Start the brokers that hold the others, or lower min.insync.replicas."

      - alert: KlammUnderReplicated
        expr: klamm_partitions_under_replicated > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions that {{ $labels.instance }} leads lack a replica for ten minutes: the next loss may take records."
          advice: "Start the broker that is missing. If all run, look at the disk and the network of the one that lags: `klamm topic describe`."

      - alert: KlammSingleReplica
        expr: klamm_topics_with_one_replica > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} topics have partitions whose only replica is on {{ $labels.instance }}."
          advice: "They are offline while it is down, and lost with its disk. `klamm cluster balance --replication-factor 3` adds replicas."

      - alert: KlammRackMissing
        expr: max by (job) (klamm_partitions_lacking_rack) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions have several replicas in one rack, and none in another."
          advice: "The loss of one rack takes several of their replicas. `klamm cluster balance --execute` spreads them over the racks."

      - alert: KlammSecretNotApplied
        expr: klamm_secrets_not_applied > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} changed secrets are not in effect on {{ $labels.instance }}: the old ones still work."
          advice: "`klamm doctor` names them, and says what to do."

      - alert: KlammStateTopicAtRisk
        expr: max by (job) (klamm_state_topics_at_risk) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} topics of the registry, Connect or SQL may lose their state."
          advice: "`klamm doctor` names them, and says what to do."

      - alert: KlammLogDirFailed
        expr: klamm_log_dir_failed == 1
        labels: { severity: critical }
        annotations:
          summary: "The log directory {{ $labels.dir }} of {{ $labels.instance }} failed: its partitions are offline."
          advice: "The log has the reason. Replace the disk and start the broker again."

      - alert: KlammLogDirFull
        expr: klamm_log_dir_full == 1
        labels: { severity: critical }
        annotations:
          summary: "The log directory {{ $labels.dir }} of {{ $labels.instance }} has no room: producers are refused there."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room."

      - alert: KlammLogDirNearlyFull
        expr: klamm_log_dir_free_bytes / klamm_log_dir_size_bytes < 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.dir }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} left."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk."

      - alert: KlammLogDirFullSoon
        expr: predict_linear(klamm_log_dir_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.dir }} on {{ $labels.instance }} will be full within four hours, if it goes on like this."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk."

      - alert: KlammPartitionsOutOfService
        expr: klamm_partitions_out_of_service > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} are offline."
          advice: "Their disk failed, their logs are damaged, or there was no room to open them. The log names each with its reason."

      - alert: KlammLogDirStalled
        expr: klamm_log_dirs_stalled > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A disk of {{ $labels.instance }} hangs."
          advice: "Look at the volume and at dmesg. The broker rejoins by itself when the disk works again."

      - alert: KlammBrokerUnreachable
        expr: klamm_unreachable_for_followers > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "No follower can fetch from {{ $labels.instance }}."
          advice: "Check the firewall before its inter-broker listener, and advertised.listeners."

      - alert: KlammTruncationRefused
        expr: klamm_replicas_refusing_truncation > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have committed records that their leaders lack."
          advice: "/health names them. To follow the leaders, set unclean.leader.election.enable=true on their topics."

      - alert: KlammReplicasNotCatchingUp
        expr: klamm_replicas_not_catching_up > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are out of sync and do not get closer to their leaders."
          advice: "Compare the producers' rate with the network between the brokers, the disks, and the replication throttles."

      - alert: KlammSyncsBehind
        expr: klamm_unsynced_age_seconds > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Records on {{ $labels.instance }} have waited for their sync for {{ $value }} seconds."
          advice: "Look at the volume. It may be too slow for so many busy partitions. If it has time to spare, set a higher klamm.sync.rate."

      - alert: KlammTransactionsMayBeTorn
        expr: klamm_topics_with_torn_transactions > 0
        labels: { severity: critical }
        annotations:
          summary: "A power cut may have torn transactions in {{ $value }} topics of {{ $labels.instance }}."
          advice: "The broker's log names the topics. Check their last transactions."

      - alert: KlammConsumersMayHaveSkipped
        expr: klamm_topics_with_reused_offsets > 0
        labels: { severity: warning }
        annotations:
          summary: "Running consumers may have skipped records in {{ $value }} topics of {{ $labels.instance }}."
          advice: "/health names the topics. Reset the groups whose consumers check no leader epochs to the time of the outage."

      - alert: KlammRecordsLost
        expr: klamm_record_losses > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partitions on {{ $labels.instance }} have lost committed records."
          advice: "/health names the offsets, and `klamm lost` brings kept records back. Remove a loss's folder in klamm-lost to end this alert."

      - alert: KlammLogDamaged
        expr: klamm_logs_damaged > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} logs on {{ $labels.instance }} are damaged."
          advice: "They are repaired from other replicas, if those run. The log names each, and says if it needs a person."

      - alert: KlammFewDescriptors
        expr: process_open_fds{job=~"klamm|.+/.+-kafka"} / process_max_fds > 0.9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its descriptors in use: soon no client can connect."
          advice: "Raise the limit of open files (ulimit -n, LimitNOFILE), or look for a client that does not close connections."

      - alert: KlammMemoryShort
        expr: klamm_memory_pressure > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is close to its memory limit: SQL, Connect, tables and the proxy slow down or stop."
          advice: "Raise the container's memory limit and klamm.memory.bytes, or run fewer queries, connectors and tables."

      - alert: KlammIdentityProviderDown
        expr: klamm_identity_providers_down > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets no keys or tokens from an identity provider."
          advice: "/health has the URL and the reason. Keys and unexpired tokens stay in use."

      - alert: KlammStateNearlyFull
        expr: klamm_memory_state_bytes / klamm_memory_state_capacity_bytes > 0.75
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.state }} of {{ $labels.instance }} take {{ $value | humanizePercentage }} of their memory. At 100%, new ones are refused."
          advice: "Delete unused ones, let them expire sooner, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammTransactionalIdsForgotten
        expr: increase(klamm_memory_state_forgotten_transactional_ids_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} forgets recent transactional ids for lack of memory: their producers have to start again."
          advice: "Let applications reuse their transactional ids, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammProducersForgotten
        expr: increase(klamm_memory_state_forgotten_producers_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} forgets recent producers for lack of memory: a batch that one of them retries is written twice."
          advice: "Let applications reuse their producers, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammFewConnectionsLeft
        expr: klamm_connections_left < klamm_connections_max / 10
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} accepts {{ $value }} further connections, and refuses clients beyond that."
          advice: "Raise the limit of open files (ulimit -n, LimitNOFILE), the memory limit or max.connections. `klamm top` shows the clients with their connections."

      - alert: KlammTransactionStuck
        expr: klamm_transaction_oldest_seconds > klamm_transaction_timeout_max_seconds + 60
        labels: { severity: warning }
        annotations:
          summary: "A transaction on {{ $labels.instance }} is open for {{ $value | humanizeDuration }}: consumers of committed records wait for it."
          advice: "kafka-transactions.sh find-hanging names it, and abort ends it."

      - alert: KlammConsumersBehind
        expr: klamm_group_lag_seconds > 300 and on (instance, group) klamm_group_members > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}."
          advice: "Look whether its consumers fail or are slow; more members help up to the number of partitions."

      - alert: KlammConsumersStopped
        expr: klamm_group_lag_seconds > 300 and on (instance, group) klamm_group_members == 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "Nobody consumes for the group {{ $labels.group }}, which is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}."
          advice: "Start its consumers, or delete the group: klamm group delete {{ $labels.group }}"

      - alert: KlammJobsExpired
        expr: klamm_share_expired_records > 0
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} has lost up to {{ $value }} jobs that were deleted from {{ $labels.topic }}."
          advice: "Check which jobs did not run. Raise the topic's retention, or add members. If the group no longer reads the topic, delete its offsets."

      - alert: KlammDeadLettersLost
        expr: klamm_share_lost_dead_letters > 0
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} could not write {{ $value }} dead letters for {{ $labels.topic }}."
          advice: "The log has the reason. The dead letter topic has to exist, with errors.deadletterqueue.group.enable=true."

      - alert: KlammJobsDueAfterRetention
        expr: klamm_share_records_due_after_retention > 0
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} waits for {{ $value }} jobs that are due after the retention of {{ $labels.topic }}."
          advice: "Raise the topic's retention.ms above the longest delay, or the jobs are deleted before they run."

      - alert: KlammJobTimesInvalid
        expr: klamm_share_invalid_times > 0
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} has found {{ $value }} jobs with an ambiguous or invalid time in {{ $labels.topic }}."
          advice: "Such a job runs late, or is held. The log of the partition's leader names header and offset. Write times like 2030-01-01T09:00:00+01:00."

      - alert: KlammQueueAtLimit
        expr: klamm_share_at_limit > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The share group {{ $labels.group }} is at a limit, and gets no later jobs from a partition of {{ $labels.topic }}."
          advice: "klamm group queue shows the partitions. With the limit locks, look for slow members. Otherwise spread the jobs over more partitions and brokers."

      - alert: KlammQueueUnknown
        expr: klamm_share_queue_unknown > 0
        labels: { severity: warning }
        annotations:
          summary: "The queue of the share group {{ $labels.group }} is unknown, so it may lose jobs unnoticed."
          advice: "klamm group queue names a partition that is missing. Its leader is down or overloaded."

      - alert: KlammRequestMemoryFull
        # The large requests of one account stop at 82 %: the rest is for small ones, and for other accounts.
        expr: klamm_request_memory_bytes / klamm_request_memory_max_bytes > 0.8
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Requests take all the memory that they may have on {{ $labels.instance }}: clients are read slowly."
          advice: "Raise queued.max.request.bytes, or look why requests take long: klamm_request_part_seconds_total."

      - alert: KlammShardSaturated
        # Passing the lock from thread to thread takes time too, so the rate never reaches 1.
        expr: rate(klamm_shard_busy_seconds_total[5m]) > 0.7
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} holds its lock {{ $value | humanizePercentage }} of the time: requests wait for it, and more processors do not help."
          advice: "Let producers batch (linger.ms) and consumers wait (fetch.min.bytes), or move partitions to other brokers."

      - alert: KlammCertificateEnds
        expr: klamm_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the listener {{ $labels.listener }} on {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          advice: "Put a new one in its file: the broker takes it up without a restart."

      - alert: KlammCertificateRefused
        expr: klamm_certificate_refused > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused the new key store or trust store of {{ $labels.listener }}."
          advice: "Correct the file or the setting. Until then, the last good store stays in use, if there was one. /health has the reason."

      - alert: KlammAuthorityEnds
        expr: klamm_authority_end_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "An authority of the listener {{ $labels.listener }} on {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          advice: "Renew it in the trust store, or in the chain of the key store: docs/operate/security.md#change-the-ca."

      - alert: KlammConnectorFailed
        # Every worker knows the state of every connector.
        expr: max by (job, connector) (klamm_connector_failed) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The connector {{ $labels.connector }} or one of its tasks has failed."
          advice: "Its status in the console or in Connect's REST interface has the reason. Remove the cause, then restart it."

      - alert: KlammConnectorIncomplete
        expr: max by (job, connector) (klamm_connector_incomplete) == 1
        labels: { severity: warning }
        annotations:
          summary: "The copy of the connector {{ $labels.connector }} has placeholders or lacks changes."
          advice: "Its status in the console or in Connect's REST interface names the tables and the remedy."

      - alert: KlammRecordsMissed
        # Queries and tables have alerts of their own.
        expr: max by (job, part, name, reason) (klamm_records_recent_loss{kind="lost",part!~"query|table"})
        # An abandoned group raises it too.
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.part }} {{ $labels.name }} has lost {{ $value }} records: {{ $labels.reason }}."
          advice: "Lengthen the topic's retention, or let its reader catch up sooner."

      - alert: KlammRecordsSkipped
        expr: max by (job, part, name, reason) (klamm_records_recent_loss{kind="tolerated"})
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.part }} {{ $labels.name }} has skipped {{ $value }} records, as its settings allow: {{ $labels.reason }}."
          advice: "The connector's settings tolerate that. errors.log.enable=true logs each error, and a sink's errors.deadletterqueue.topic.name keeps the records."

      - alert: KlammConnectorBlocksUpdates
        expr: max by (job, connector) (klamm_connector_blocks_updates) == 1
        labels: { severity: critical }
        annotations:
          summary: "PostgreSQL rejects the updates of a table because of the publication of the connector {{ $labels.connector }}."
          advice: "Its status names the table, and the statement that gives it a replica identity."

      - alert: KlammTableFailing
        expr: klamm_table_failing == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The Iceberg table of {{ $labels.topic }} is not written."
          advice: "klamm table list has the reason. Remove it before retention deletes the records. The table goes on by itself."

      - alert: KlammTableInconsistent
        expr: klamm_table_inconsistent == 1
        labels: { severity: critical }
        annotations:
          summary: "The Iceberg table of {{ $labels.topic }} differs from its source."
          advice: "klamm table list has the reason and the remedy. The table goes on, but its older rows stay wrong."

      - alert: KlammTableRejects
        expr: klamm_table_rejecting == 1
        labels: { severity: warning }
        annotations:
          summary: "The Iceberg table of {{ $labels.topic }} has rejected records in the last day."
          advice: "Its table in klamm_rejects has the reasons. Remove the cause. Then produce those records again, or raise klamm.table.version."

      - alert: KlammTableDiverged
        expr: klamm_table_diverged == 1
        labels: { severity: warning }
        annotations:
          summary: "The Iceberg table of {{ $labels.topic }} lacks deleted records, or has some that the topic has lost."
          advice: "Lengthen the topic's retention. To write the table again from what the topic has, raise klamm.table.version."

      - alert: KlammNamesHidden
        expr: klamm_names_hidden == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gives Prometheus no series with names: alerts about lag, connectors and queries stay silent."
          advice: "Scrape as one of klamm.metrics.users, or allow ANONYMOUS to describe the cluster from Prometheus's address."

      - alert: KlammQueryDropsRows
        # The second gauge outlasts a restart.
        expr: >-
          max by (job, instance, query) (klamm_query_dropping == 1
          or label_replace(klamm_records_recent_loss{part="query"}, "query", "$1", "name", "(.*)"))
        labels: { severity: warning }
        annotations:
          summary: "The query {{ $labels.query }} drops rows on {{ $labels.instance }}."
          advice: "EXPLAIN with the query's id shows a sample for each reason. See docs/use/sql.md#rows-that-are-missing."

      - alert: KlammQueryStalled
        expr: klamm_query_stalled == 1
        labels: { severity: warning }
        annotations:
          summary: "The query {{ $labels.query }} has waited for an input for over a minute on {{ $labels.instance }}."
          advice: "klamm_query_waiting names the topic. Resume or repair the query that writes that topic, or give its partitions a leader. See docs/use/sql.md#event-time."

      - alert: KlammQueryFailed
        # A query that fails again after each restart runs for moments in between.
        expr: avg_over_time(klamm_query_failed[2m]) > 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The query {{ $labels.query }} has failed on {{ $labels.instance }}: its results are not up to date."
          advice: "The log has the reason. Remove the cause; if the query does not go on by itself, PAUSE and RESUME it."
