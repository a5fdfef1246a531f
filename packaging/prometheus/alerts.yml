# Alert rules for Klamm: one for each problem in docs/reference/problems.md. The nodes judge, and report in klamm_problem.
# packaging/prometheus/test checks them. The job is `klamm`, or NAMESPACE/NAME-kafka under the operator's PodMonitor.
# Made from monitoring/src/health/problem.rs by KLAMM_UPDATE=1 cargo test -p klamm -p klamm-monitoring --lib generated
groups:
  - name: klamm
    rules:
      - alert: KlammDown
        expr: (up{job=~"klamm|.+/.+-kafka"} == 0) unless on (job) klamm_silence_end_timestamp_seconds{problem="KlammDown",subject=""}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The node does not respond on its admin port."
          advice: "Look whether its process runs, and what its log says last."

      - alert: KlammNotRegistered
        expr: klamm_problem{problem="KlammNotRegistered"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The node is not registered with its cluster, so it admits no client."
          advice: "This takes moments after a start, but a new cluster waits for all of its voters. The log says which node is missing, or what the controller answers."

      - alert: KlammNoController
        expr: klamm_problem{problem="KlammNoController"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The node reaches no active controller."
          advice: "More than half of the controllers have to run and reach each other. Start those that are down, and check the network between them."

      - alert: KlammBrokerGone
        expr: max by (job, subject) (klamm_problem{problem="KlammBrokerGone"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A registered broker does not take part."
          advice: "Start those that are missing; `klamm cluster` lists the active ones."

      - alert: KlammVoterGone
        expr: max by (job, subject) (klamm_problem{problem="KlammVoterGone"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A voter of the controller quorum is down or behind."
          advice: "The quorum survives fewer failures now. Start that node, or check its disk and network. If it is gone for good, run `klamm cluster remove-voter`."

      - alert: KlammBrokerUnreachable
        expr: klamm_problem{problem="KlammBrokerUnreachable"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}No follower can fetch from the broker."
          advice: "Check the firewall before its inter-broker listener, and advertised.listeners. This ends with the first fetch after it leads again."

      - alert: KlammFollowerStalls
        expr: klamm_problem{problem="KlammFollowerStalls"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A follower in the ISR has held back commits for over 3 seconds."
          advice: "Check that broker's disk, and its network to this one. It leaves the ISR after replica.lag.time.max.ms, and at once if you stop it."

      - alert: KlammPartitionsWithoutLeader
        expr: max by (job, subject) (klamm_problem{problem="KlammPartitionsWithoutLeader"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions have no leader."
          advice: "Start the brokers that are down, with their disks. If all run, their logs name the files that each lacks: see docs/operate/accidents.md#a-partition-has-no-leader. To go on without what is missing, run `klamm cluster elect`: it shows what each partition may lose, and elects the leaders with --execute."

      - alert: KlammPartitionsOutOfService
        expr: klamm_problem{problem="KlammPartitionsOutOfService"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions are offline, though their disk works."
          advice: "Their disk is not mounted, their logs are damaged, or the broker had no room or no permission to open them. The log has the reason."

      - alert: KlammUnderMinIsr
        expr: klamm_problem{problem="KlammUnderMinIsr"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions refuse producers with acks=all, as too few replicas are in sync."
          advice: "Start the brokers that hold the others, or lower min.insync.replicas."

      - alert: KlammUnderReplicated
        expr: klamm_problem{problem="KlammUnderReplicated"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions have a replica that is not in sync."
          advice: "Start the broker that is missing. If all run, look at the disk and the network of the one that lags: `klamm topic describe`."

      - alert: KlammReplicasNotCatchingUp
        expr: klamm_problem{problem="KlammReplicasNotCatchingUp"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Replicas are out of sync, and do not get closer to their leaders."
          advice: "Compare the producers' rate with the network to those brokers, this broker's disks, and the replication throttles."

      - alert: KlammTruncationRefused
        expr: klamm_problem{problem="KlammTruncationRefused"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Replicas have committed records that their leaders lack."
          advice: "If this lasts, the leader has committed other records in their place. To follow it, run `klamm config set --topic NAME unclean.leader.election.enable=true`: this replica then keeps its own in klamm-lost for a week, where `klamm lost` reads them."

      - alert: KlammSingleReplica
        expr: klamm_problem{problem="KlammSingleReplica"}
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Topics have partitions with one replica, in a cluster of three or more brokers."
          advice: "They are offline while it is down, and lost with its disk. `klamm cluster balance --replication-factor 3` adds replicas."

      - alert: KlammNoReplicaToSpare
        expr: max by (job, subject) (klamm_problem{problem="KlammNoReplicaToSpare"})
        for: 60m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Topics refuse producers with acks=all whenever one of their brokers stops."
          advice: "Add a replica, or lower min.insync.replicas. To accept that writes fail during a restart, run `klamm cluster silence KlammNoReplicaToSpare --for 1h`."

      - alert: KlammRackMissing
        expr: max by (job, subject) (klamm_problem{problem="KlammRackMissing"})
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions have several replicas in one rack, and none in another."
          advice: "The loss of one rack takes several of their replicas. `klamm cluster balance --execute` spreads them over the racks."

      - alert: KlammSettingsDiffer
        expr: max by (job, subject) (klamm_problem{problem="KlammSettingsDiffer"})
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Two brokers differ in a setting that decides what is kept, accepted or allowed."
          advice: "Give the brokers the same value: clients get another behaviour whenever a leader or a coordinator changes. `klamm config get --broker ID` shows the values."

      - alert: KlammClockAhead
        expr: klamm_problem{problem="KlammClockAhead"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The clock is ahead of its earlier readings, or of the controller's."
          advice: "Synchronize the clocks of all nodes. If this one is right, as after the machine has slept, and the controller's agrees, this ends within an hour."

      - alert: KlammLogDirFailed
        expr: klamm_problem{problem="KlammLogDirFailed"}
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A log directory has failed."
          advice: "The log has the reason. Replace the disk and start the broker again."

      - alert: KlammLogDirFull
        expr: klamm_problem{problem="KlammLogDirFull"}
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A log directory has no room."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room."

      - alert: KlammLogDirNearlyFull
        expr: klamm_problem{problem="KlammLogDirNearlyFull"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A disk has less than 5 % left."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk."

      - alert: KlammLogDirFullSoon
        expr: (predict_linear(klamm_log_dir_free_bytes[1h], 4 * 3600) < 0) unless on (job) klamm_silence_end_timestamp_seconds{problem="KlammLogDirFullSoon",subject=""}
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A disk will be full within four hours, if it goes on as in the last one."
          advice: "Delete topics, shorten their retention.ms, or enlarge the disk."

      - alert: KlammLogDirStalled
        expr: klamm_problem{problem="KlammLogDirStalled"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A disk finishes no write or sync."
          advice: "Its partitions have gone to other brokers where enough replicas are in sync. Look at the volume and at dmesg; the broker rejoins by itself when the disk works again."

      - alert: KlammDiskSaturated
        expr: klamm_problem{problem="KlammDiskSaturated"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Producers wait for a busy disk for over 300 ms on average."
          advice: "Give the broker a faster volume, write to fewer partitions at a time, or let producers batch (linger.ms). With a second replica, a write waits for no sync."

      - alert: KlammSyncsBehind
        expr: klamm_problem{problem="KlammSyncsBehind"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Records have waited for their background sync for over 60 seconds."
          advice: "Look at the volume and at dmesg. It may be too slow for so many busy partitions. If it has time to spare, set a higher klamm.sync.rate."

      - alert: KlammLogDamaged
        expr: klamm_problem{problem="KlammLogDamaged"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Logs are damaged."
          advice: "They are repaired from other replicas, if those run. The log names each, and says if it needs a person."

      - alert: KlammStrayLogs
        expr: klamm_problem{problem="KlammStrayLogs"}
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A log directory has folders that are not assigned to the broker."
          advice: "Their names end in -stray. Delete them once you have checked that their topics lack no records. The broker may keep running."

      - alert: KlammRecordsLost
        expr: klamm_problem{problem="KlammRecordsLost"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Partitions have lost committed records in the last week."
          advice: "`klamm lost --dir LOG_DIR` brings kept records back as a topic; others need a backup. Remove the loss's folder in klamm-lost to end this problem; it expires after a week."

      - alert: KlammTransactionsMayBeTorn
        expr: klamm_problem{problem="KlammTransactionsMayBeTorn"}
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A power cut may have torn transactions."
          advice: "The broker's log names the topics. Check their last transactions, and set flush.messages=1 where they must stay whole. This ends after a day, or with a restart."

      - alert: KlammConsumersMayHaveSkipped
        expr: klamm_problem{problem="KlammConsumersMayHaveSkipped"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Running consumers may have skipped records after a loss."
          advice: "A consumer that kept running and checks no leader epochs is affected. Reset its group to the time of the outage, with `klamm group reset-offsets`. The broker's log names all topics. This ends after a day, or with a restart."

      - alert: KlammTierFailing
        expr: klamm_problem{problem="KlammTierFailing"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The latest call to the bucket has failed."
          advice: "Segments stay on the disk meanwhile, and records that are only in the bucket cannot be read. `klamm doctor` tries it."

      - alert: KlammTierBehind
        expr: klamm_problem{problem="KlammTierBehind"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A segment has waited for its upload for over 15 minutes."
          advice: "Look at the store, at remote.log.manager.copy.max.bytes.per.second, and for a transaction that stays open."

      - alert: KlammBackupFailing
        expr: max by (job, subject) (klamm_problem{problem="KlammBackupFailing"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Backups fail, lack something, or cannot be deleted."
          advice: "`klamm storage` lists what the backup lacks, and when one was last found whole. `klamm doctor` tries the store."

      - alert: KlammBackupBehind
        expr: max by (job, subject) (klamm_problem{problem="KlammBackupBehind"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The backup is over 15 minutes late."
          advice: "`klamm storage` says why. A backup needs the store and the controller."

      - alert: KlammMemoryShort
        expr: klamm_problem{problem="KlammMemoryShort"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The process is close to its memory limit."
          advice: "Raise the container's memory limit and klamm.memory.bytes, or run fewer queries, connectors and tables."

      - alert: KlammStateNearlyFull
        expr: klamm_problem{problem="KlammStateNearlyFull"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The state of clients takes over 75 % of the memory that it can have."
          advice: "Delete unused ones, let them expire sooner, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammTransactionalIdsForgotten
        expr: klamm_problem{problem="KlammTransactionalIdsForgotten"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Recent transactional ids were forgotten for lack of memory."
          advice: "Let applications reuse their transactional ids, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammProducersForgotten
        expr: klamm_problem{problem="KlammProducersForgotten"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Recent producers were forgotten for lack of memory."
          advice: "Let applications reuse their producers, or raise the container's memory limit and klamm.memory.bytes."

      - alert: KlammRequestMemoryFull
        expr: (klamm_request_memory_bytes / klamm_request_memory_max_bytes > 0.8) unless on (job) klamm_silence_end_timestamp_seconds{problem="KlammRequestMemoryFull",subject=""}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Requests take all the memory that they may have, so clients are read slowly."
          advice: "Raise queued.max.request.bytes, or look why requests take long: klamm_request_part_seconds_total."

      - alert: KlammShardSaturated
        expr: (rate(klamm_shard_busy_seconds_total[5m]) > 0.7) unless on (job) klamm_silence_end_timestamp_seconds{problem="KlammShardSaturated",subject=""}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A shard holds its lock most of the time, so more processors do not help."
          advice: "Let producers batch (linger.ms) and consumers wait (fetch.min.bytes), or move partitions to other brokers."

      - alert: KlammFewConnectionsLeft
        expr: klamm_problem{problem="KlammFewConnectionsLeft"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Over 90 % of the possible connections are open."
          advice: "Raise the limit of open files (ulimit -n, LimitNOFILE), the memory limit or max.connections. `klamm top` shows the clients with their connections."

      - alert: KlammFewDescriptors
        expr: klamm_problem{problem="KlammFewDescriptors"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Over 90 % of the descriptors are in use."
          advice: "Raise the limit of open files (ulimit -n, LimitNOFILE), or look for a client that does not close connections."

      - alert: KlammCertificateEnds
        expr: klamm_problem{problem="KlammCertificateEnds"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A certificate ends within 14 days, and within a quarter of its lifetime."
          advice: "Put a new one in its file: the broker takes it up without a restart."

      - alert: KlammAuthorityEnds
        expr: klamm_problem{problem="KlammAuthorityEnds"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An authority's certificate ends within 14 days, and within a quarter of its lifetime."
          advice: "Renew it in the trust store, or in the chain of the key store: docs/operate/security.md#change-the-ca."

      - alert: KlammCertificateRefused
        expr: klamm_problem{problem="KlammCertificateRefused"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A renewed key store or trust store was refused."
          advice: "Correct the file or the setting. Until then, the last good store stays in use, if there was one."

      - alert: KlammIdentityProviderDown
        expr: klamm_problem{problem="KlammIdentityProviderDown"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An identity provider gives no keys or tokens."
          advice: "Keys and unexpired tokens stay in use, and nodes that log in by OAuth lose each other when theirs expire. Check the provider, and its URL, trust store and client secret."

      - alert: KlammSecretNotApplied
        expr: klamm_problem{problem="KlammSecretNotApplied"}
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A changed secret is not in effect."
          advice: "`klamm doctor` names them, and says what to do."

      - alert: KlammTransactionStuck
        expr: klamm_problem{problem="KlammTransactionStuck"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A transaction is open for 60 seconds beyond transaction.max.timeout.ms."
          advice: "`klamm transaction list` names it, and `klamm transaction abort` ends it."

      - alert: KlammConsumersBehind
        expr: max by (job, subject) (klamm_problem{problem="KlammConsumersBehind"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A group with members is over 5 minutes behind."
          advice: "`klamm group lag GROUP` shows the cause in each partition, and what to do."

      - alert: KlammConsumersStopped
        expr: max by (job, subject) (klamm_problem{problem="KlammConsumersStopped"})
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A group without members is over 5 minutes behind."
          advice: "Start its consumers. If the group is not needed, delete it with `klamm group delete GROUP`."

      - alert: KlammJobsExpired
        expr: max by (job, subject) (klamm_problem{problem="KlammJobsExpired"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Jobs were deleted before a share group finished them."
          advice: "Check which jobs did not run. Raise the topic's retention, or add members. If the group no longer reads the topic, delete its offsets."

      - alert: KlammDeadLettersLost
        expr: max by (job, subject) (klamm_problem{problem="KlammDeadLettersLost"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A share group could not write dead letters."
          advice: "The log has the reason. The dead letter topic has to exist, with errors.deadletterqueue.group.enable=true."

      - alert: KlammJobsDueAfterRetention
        expr: max by (job, subject) (klamm_problem{problem="KlammJobsDueAfterRetention"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Jobs are due after the retention of their topic."
          advice: "Raise the topic's retention.ms above the longest delay, or the jobs are deleted before they run."

      - alert: KlammJobTimesInvalid
        expr: max by (job, subject) (klamm_problem{problem="KlammJobTimesInvalid"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Jobs have an ambiguous or invalid time."
          advice: "Such a job runs late, or is held. The log of the partition's leader names header and offset. Write times like 2030-01-01T09:00:00+01:00."

      - alert: KlammQueueAtLimit
        expr: max by (job, subject) (klamm_problem{problem="KlammQueueAtLimit"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A limit keeps a share group from later jobs."
          advice: "klamm group queue shows the partitions. With the limit locks, look for slow members. Otherwise spread the jobs over more partitions and brokers."

      - alert: KlammQueueUnknown
        expr: max by (job, subject) (klamm_problem{problem="KlammQueueUnknown"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The queue of a share group is unknown."
          advice: "klamm group queue names a partition that is missing. Its leader is down or overloaded."

      - alert: KlammRecordsMissed
        expr: max by (job, subject) (klamm_problem{problem="KlammRecordsMissed"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A connector, a mirror or a group has lost records in the last day."
          advice: "Lengthen the topic's retention, or let its reader catch up sooner."

      - alert: KlammRecordsSkipped
        expr: max by (job, subject) (klamm_problem{problem="KlammRecordsSkipped"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A connector has skipped records in the last day, as its settings allow."
          advice: "The connector's settings tolerate that. errors.log.enable=true logs each error, and a sink's errors.deadletterqueue.topic.name keeps the records."

      - alert: KlammConnectorFailed
        expr: max by (job, subject) (klamm_problem{problem="KlammConnectorFailed"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A connector or one of its tasks has failed."
          advice: "Its status in the console or in Connect's REST interface has the reason. Remove the cause, then restart it."

      - alert: KlammConnectorIncomplete
        expr: max by (job, subject) (klamm_problem{problem="KlammConnectorIncomplete"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The copy of a connector may differ from its source."
          advice: "Its status in the console or in Connect's REST interface names the tables and the remedy."

      - alert: KlammConnectorBlocksUpdates
        expr: max by (job, subject) (klamm_problem{problem="KlammConnectorBlocksUpdates"})
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}PostgreSQL rejects the updates of a table because of a connector's publication."
          advice: "The application cannot update or delete the table's rows until you do that. See docs/use/connect-postgres.md#the-publication."

      - alert: KlammQueryFailed
        expr: last_over_time(klamm_problem{problem="KlammQueryFailed"}[1m])
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A query has failed."
          advice: "The log has the reason. Remove the cause; if the query does not go on by itself, PAUSE and RESUME it."

      - alert: KlammQueryStalled
        expr: klamm_problem{problem="KlammQueryStalled"}
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A query has waited for an input for over a minute."
          advice: "Resume or repair the query that writes that topic, or give its partitions a leader. See docs/use/sql.md#event-time."

      - alert: KlammQueryDropsRows
        expr: max by (job, subject) (klamm_problem{problem="KlammQueryDropsRows"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A query drops rows."
          advice: "EXPLAIN with the query's id shows a sample for each reason. See docs/use/sql.md#rows-that-are-missing."

      - alert: KlammTableFailing
        expr: max by (job, subject) (klamm_problem{problem="KlammTableFailing"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An Iceberg table is not written."
          advice: "Remove the cause before retention deletes the records. The table goes on by itself."

      - alert: KlammTableInconsistent
        expr: max by (job, subject) (klamm_problem{problem="KlammTableInconsistent"})
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An Iceberg table differs from its source."
          advice: "klamm table list has the reason and the remedy. The table goes on, but its older rows stay wrong."

      - alert: KlammTableRejects
        expr: max by (job, subject) (klamm_problem{problem="KlammTableRejects"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An Iceberg table has rejected records in the last day."
          advice: "Remove the cause. Then produce those records again, or raise klamm.table.version to write the table again."

      - alert: KlammTableDiverged
        expr: max by (job, subject) (klamm_problem{problem="KlammTableDiverged"})
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}An Iceberg table lacks deleted records, or has some that its topic has lost."
          advice: "Lengthen the topic's retention. To write the table again from what the topic has, raise klamm.table.version."

      - alert: KlammStateTopicAtRisk
        expr: max by (job, subject) (klamm_problem{problem="KlammStateTopicAtRisk"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}A topic of the registry, Connect or SQL may lose its state."
          advice: "For a mirror, change the settings at its source. Otherwise save the connectors, delete the topic, and create them again."

      - alert: KlammMirrorBehind
        expr: max by (job, subject) (klamm_problem{problem="KlammMirrorBehind"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}Mirrors are not copied, or are over 5 minutes behind."
          advice: "`klamm standby` lists the problems of a link, and `klamm mirror` prints its own."

      - alert: KlammStandbyCutOld
        expr: max by (job, subject) (klamm_problem{problem="KlammStandbyCutOld"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The standby has no complete cut from the last 60 seconds."
          advice: "A new standby has to copy all records first. Otherwise `klamm standby` says what is wrong."

      - alert: KlammStandbyTopicsIncomplete
        expr: max by (job, subject) (klamm_problem{problem="KlammStandbyTopicsIncomplete"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The standby lacks topics that it copies again."
          advice: "`klamm standby sync` waits for the copy. `klamm lost` reads the records that the topics had before."

      - alert: KlammFailoverUnannounced
        expr: max by (job, subject) (klamm_problem{problem="KlammFailoverUnannounced"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The old primary does not know of the failover."
          advice: "Keep clients away from it until this cluster reaches it. If it is gone for good, run `klamm standby remove`."

      - alert: KlammPrimaryUnconfirmed
        expr: klamm_problem{problem="KlammPrimaryUnconfirmed"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The primary is not confirmed in that role, so its standby may have taken over."
          advice: "After a failover, this cluster becomes the standby once the other one reaches it. If there was no failover, run `klamm config set --all-brokers klamm.standby.confirmed=true`."

      - alert: KlammNamesHidden
        expr: klamm_problem{problem="KlammNamesHidden"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.instance }}{{ . }}: {{ end }}{{ with $labels.subject }}{{ . }}: {{ end }}The caller has no right to names, so problems of groups, connectors and queries are not reported."
          advice: "Log in as one of klamm.metrics.users, or as a user who may describe the cluster."
