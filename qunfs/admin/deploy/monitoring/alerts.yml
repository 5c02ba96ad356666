# Alert rules for Prometheus.  They expect the jobs qunfs-replicas, qunfs-mounts and qunfs-upkeep (docs/guides/monitoring.md).
# The annotation "problem" is a code of qunfs status (docs/reference/troubleshooting.md).
groups:
  - name: qunfs
    rules:
      - record: qunfs:believed_type
        expr: >-
          count by (filesystem, type) (qunfs_replica_has_type)
          > on (filesystem) group_left () max by (filesystem) (qunfs_replica_faults_tolerated)

      - record: qunfs:clock_ahead_seconds
        expr: qunfs_replica_clock_seconds - timestamp(qunfs_replica_clock_seconds)

      - record: qunfs:server_missed
        expr: >-
          qunfs_replica_programs_max
          < on (filesystem, client) group_left ()
          floor(quantile by (filesystem, client) (0.5, min_over_time(qunfs_replica_programs_min[1m])))

      # 1 for a server that qunfs status does not count as faulty.  One that is down has no series: REPLICA_DOWN.
      - record: qunfs:server_fit
        expr: |-
          qunfs_replica_ready == 1  # REPLICA_STARTING REPLICA_REBUILDING DATA_MISSING
          unless on (filesystem, server) (
            qunfs_replica_lacks_registers > 0  # REGISTERS_MISSING
            or qunfs_replica_unnoted > 0  # START_UNACKNOWLEDGED
            or qunfs_replica_disk_full > 0  # DISK_FULL
            or qunfs_replica_files_deleted > 0  # DATA_DELETED
            or qunfs_replica_damaged_objects > 0  # DATA_DAMAGED
            or qunfs_replica_in_drill > 0  # SERVER_IN_DRILL
            or qunfs_blocks_up == 0  # BLOCK_SERVER_DOWN
            or qunfs_blocks_losses > 0  # BLOCKS_LOST
            or qunfs_client_evidence == 2  # SERVER_LIES
            or abs(qunfs:clock_ahead_seconds  # CLOCK_WRONG
                   - on (filesystem) group_left () quantile by (filesystem) (0.5, qunfs:clock_ahead_seconds)) > 600
            or (qunfs_replica_reaches == 0  # LINK_BROKEN
                and on (filesystem, peer) label_replace(qunfs_replica_ready, "peer", "$1", "server", "(.*)"))
            or qunfs:server_missed  # CLIENT_CUT_OFF
            or (count by (filesystem, server) (qunfs_replica_has_type and on (filesystem, type) qunfs:believed_type)
                or on (filesystem, server) 0 * qunfs_replica_ready)  # TYPE_MISSING TYPES_DIFFER
               < on (filesystem) group_left () count by (filesystem) (qunfs:believed_type))
          or 0 * qunfs_replica_ready

      - record: qunfs:spare_servers
        expr: >-
          sum by (filesystem) (qunfs:server_fit)
          - max by (filesystem) (qunfs_replica_cluster_size - qunfs_replica_faults_tolerated)

      # Like faults_left in qunfs status, but below 0 if more servers are faulty than the cluster tolerates.
      - record: qunfs:further_faults_tolerated
        expr: (clamp_max(qunfs:spare_servers, 0) and on (filesystem) qunfs:server_missed) or on (filesystem) qunfs:spare_servers

      - alert: QunfsReplicaDown
        expr: up{job="qunfs-replicas"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          problem: REPLICA_DOWN
          summary: The replica at {{ $labels.instance }} does not answer.
          description: Run qunfs status, which says why. Stop no other server meanwhile.

      - alert: QunfsTooManyFaults
        expr: qunfs:further_faults_tolerated < 0 or max(up{job="qunfs-replicas"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: UNAVAILABLE
          summary: More servers are faulty than the cluster is built to tolerate.
          description: Run qunfs status, which names them.

      - alert: QunfsReplicaLearning
        expr: qunfs_replica_ready == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          problem: REPLICA_REBUILDING
          summary: Replica {{ $labels.server }} is still starting, or rebuilding its data from the others.
          description: Run qunfs status, which shows the progress. Stop no other server meanwhile.

      - alert: QunfsLinkBroken
        # Ignore links to a replica that is down, which has its own alert.
        expr: >-
          qunfs_replica_reaches == 0
          and on (filesystem, peer) label_replace(qunfs_replica_ready, "peer", "$1", "server", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          problem: LINK_BROKEN
          summary: Replica {{ $labels.server }} cannot reach replica {{ $labels.peer }}.
          description: Run qunfs status, which says why. Stop no server meanwhile.

      - alert: QunfsReplicaUnnoted
        expr: qunfs_replica_unnoted == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          problem: START_UNACKNOWLEDGED
          summary: Too few servers have acknowledged how recent the data of replica {{ $labels.server }} is.
          description: Run qunfs status, which lists the replicas that it cannot reach. Do not restore its disk meanwhile.

      - alert: QunfsDiskFull
        expr: qunfs_replica_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: DISK_FULL
          summary: Replica {{ $labels.server }} has no disk space for new objects.
          description: Free space on its disk.

      - alert: QunfsDiskNearlyFull
        expr: qunfs_replica_disk_nearly_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          problem: DISK_SPACE_LOW
          summary: Replica {{ $labels.server }} has little disk space left.
          description: Free space on its disk.

      - alert: QunfsDataMissing
        expr: qunfs_replica_lacks_data == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          problem: DATA_MISSING
          summary: Replica {{ $labels.server }} lacks its data, and the others cannot rebuild it.
          description: Run qunfs status, which names the disks to bring back.

      - alert: QunfsDataDeleted
        expr: qunfs_replica_files_deleted == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: DATA_DELETED
          summary: The files of replica {{ $labels.server }} were deleted while it runs.
          description: Restart no server. Run qunfs dump, then qunfs rebuild with --from-nothing.

      - alert: QunfsDataDamaged
        expr: qunfs_replica_damaged_objects > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          problem: DATA_DAMAGED
          summary: Replica {{ $labels.server }} has damaged data.
          description: Check its disk. If it does not repair itself, run qunfs rebuild.

      - alert: QunfsDataRepaired
        expr: qunfs_replica_repairs_since_empty > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          problem: DATA_REPAIRED
          summary: Replica {{ $labels.server }} has repaired damaged data.
          description: Check its disk, which may be failing. The alert ends when the server is rebuilt from nothing.

      - alert: QunfsClockOff
        expr: abs(qunfs_replica_clock_seconds - timestamp(qunfs_replica_clock_seconds)) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          problem: CLOCK_SKEWED
          summary: The clock of replica {{ $labels.server }} is off.
          description: Set the clock. Once it is ten minutes off, the replica refuses updates.

      - alert: QunfsUpgradeUnfinished
        expr: min by (filesystem) (qunfs_replica_protocol) < max by (filesystem) (qunfs_replica_newest_protocol)
        for: 1d
        labels: {severity: warning}
        annotations:
          problem: UPGRADE_UNFINISHED
          summary: An upgrade was begun more than a day ago, and is not finished.
          description: Run qunfs upgrade, which shows the next step.

      - alert: QunfsOlderConfiguration
        expr: >-
          qunfs_replica_config_version
          < on (filesystem) group_left () max by (filesystem) (qunfs_replica_config_version)
        for: 15m
        labels: {severity: warning}
        annotations:
          problem: CONFIG_OUTDATED
          summary: Replica {{ $labels.server }} uses an older cluster.toml.
          description: Run qunfs accept on its machine, after qunfs propose if nothing waits there.

      - alert: QunfsBlockServerDown
        expr: qunfs_blocks_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          problem: BLOCK_SERVER_DOWN
          summary: Block server {{ $labels.server }} does not answer.
          description: See the log of its replica. When it is back, run qunfs contents scrub.

      - alert: QunfsBlocksNearlyFull
        expr: qunfs_blocks_free_bytes <= 0.1 * qunfs_blocks_capacity_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          problem: BLOCK_SPACE_LOW
          summary: Block server {{ $labels.server }} has less than a tenth of its disk left.
          description: Remove files and run qunfs contents gc, or add space. qunfs status -v shows what snapshots hold.

      - alert: QunfsBlocksLost
        expr: qunfs_blocks_losses > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          problem: BLOCKS_LOST
          summary: Block server {{ $labels.server }} has lost blocks.
          description: Its log has the details. Check its disk. Wait for upkeep to scrub, or run qunfs contents scrub --quick.

      - alert: QunfsUpkeepFailed
        expr: qunfs_upkeep_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          problem: UPKEEP_FAILED
          summary: The last {{ $labels.task }} has failed, or left something undone.
          description: Run qunfs status --check, which says why, and see the log of upkeep at {{ $labels.instance }}.

      - alert: QunfsUpkeepLate
        expr: qunfs_upkeep_late == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          problem: UPKEEP_LATE
          summary: No {{ $labels.task }} has succeeded for three of its periods.
          description: Run qunfs status --check, and see the log of upkeep at {{ $labels.instance }}.

      - alert: QunfsUpkeepMissing
        expr: max by (filesystem) (qunfs_blocks_up) unless on (filesystem) qunfs_upkeep_late{job="qunfs-upkeep"}
        for: 15m
        labels: {severity: warning}
        annotations:
          problem: UPKEEP_LATE
          summary: Prometheus sees no upkeep process, so gc and scrub may not be running.
          description: Run qunfs upkeep with --metrics on a client's machine, and add it to prometheus.yml.

      - alert: QunfsMountDown
        expr: up{job="qunfs-mounts"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          problem: MOUNT_KILLED
          summary: The mount or NFS server at {{ $labels.instance }} does not answer.
          description: Run qunfs status on its machine, and see its log.

      - alert: QunfsMountWaiting
        expr: qunfs_client_waiting == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: MOUNT_WAITING
          summary: Operations are blocked at {{ $labels.mount }} of {{ $labels.client }}.
          description: Run qunfs status on its machine, which shows what they wait for.

      - alert: QunfsFolderFull
        expr: qunfs_client_folder_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: FOLDER_FULL
          summary: The contents folder of {{ $labels.mount }} of {{ $labels.client }} is out of space or inodes.
          description: Remove files, or enlarge its file system. Run qunfs status on its machine, which names it.

      - alert: QunfsReplicaUnreached
        expr: qunfs_client_reaches == 0 and on (filesystem, server) qunfs_replica_ready == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          problem: CLIENT_CUT_OFF
          summary: Replica {{ $labels.server }} runs, but {{ $labels.mount }} of {{ $labels.client }} does not reach it.
          description: Run qunfs status on the machine of the mount, which says why.

      - alert: QunfsUpdatesRefused
        # A mount sends its predecessor's queued updates before the first scrape, and increase() misses that.  So a
        # counter above zero also counts when its series or its process is new.
        expr: >-
          increase(qunfs_client_refused_updates_total[1h]) > 0
          or (max_over_time(qunfs_client_refused_updates_total[30m]) > 0
              unless last_over_time(qunfs_client_refused_updates_total[1h] offset 30m))
          or (qunfs_client_refused_updates_total > 0 and on (job, instance) changes(process_start_time_seconds[30m]) > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: UPDATES_REFUSED
          summary: Replicas refused updates that {{ $labels.mount }} of {{ $labels.client }} had acknowledged.
          description: See the log of the mount.

      - alert: QunfsServerLies
        expr: max by (filesystem, server) (qunfs_client_evidence) == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          problem: SERVER_LIES
          summary: A mount has proof that server {{ $labels.server }} lies.
          description: A bad disk can be the cause. See qunfs status, then rebuild or replace the server.
