# Prometheus alert rules for Pinion; see docs/operate/grafana.md.
#
# - Each alert has the label `problem`: the ID that the dashboard and pinion-ctl show, and the heading of its runbook.
# - A rule on pinion_problem follows the server's verdict (1 is a notice, 2 a warning, 3 critical). The others repeat
#   the server's thresholds, which you can change here.
# - Scrape each cluster as its own job, every 15 s or more often. Alerts about a cluster fire once per job.
# - The external label `pinion_docs` replaces the address of the docs directory in the runbook links.
groups:
- name: pinion-availability
  interval: 15s
  rules:
  # Remembers which targets are Pinion servers for as long as they are scraped, however long they are down.
  - record: pinion:known_target
    expr: |-
      group by (job, instance) (
        pinion_build_info or (last_over_time(pinion:known_target[1h]) and on (job, instance) up)
      )

  - alert: PinionUnreachable
    expr: up == 0 and on (job, instance) (pinion:known_target or up{job="pinion"})
    for: 30s
    labels: { severity: critical, problem: unreachable }
    annotations:
      summary: '{{ $labels.instance }} does not answer scrapes'
      description: >-
        The server is down, or its HTTP port cannot be reached. Check the process and its log, then `metrics-bind` and
        the firewall.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#unreachable

  - alert: PinionStalled
    expr: pinion_problem{problem="stalled"} >= 2
    for: 15s
    labels: { severity: critical, problem: stalled }
    annotations:
      summary: A core of {{ $labels.instance }} does not run
      description: >-
        Its clients get no replies. Look for a long script or command, swapping or a CPU limit, and restart the server
        if it does not recover.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#stalled

  - alert: PinionBusyScript
    expr: pinion_script_busy_cores > 0
    for: 15s
    labels: { severity: critical, problem: busy-script }
    annotations:
      summary: A script blocks {{ $labels.instance }}
      description: Commands get -BUSY until it ends. Stop it with SCRIPT KILL or FUNCTION KILL.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#busy-script

  - alert: PinionLoading
    expr: pinion_loading == 1
    for: 5m
    labels: { severity: warning, problem: loading }
    annotations:
      summary: '{{ $labels.instance }} is still loading its data'
      description: >-
        Clients get -LOADING until it has finished. `pinion-ctl status` shows the progress. Wait, because a restart
        begins again.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#loading

  - alert: PinionOverloaded
    expr: pinion_problem{problem="overloaded"} >= 2
    for: 1m
    labels: { severity: warning, problem: overloaded }
    annotations:
      summary: Requests queue on {{ $labels.instance }}
      description: Find expensive commands with SLOWLOG GET and hot keys with HOTKEYS TOP. Otherwise add cores or nodes.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#overloaded

  - alert: PinionLateTicks
    expr: pinion_problem{problem="late-ticks"} > 0
    for: 15m
    labels: { severity: warning, problem: late-ticks }
    annotations:
      summary: Requests to {{ $labels.instance }} are often held up for more than a millisecond
      description: LATENCY DOCTOR names the cause and its remedy.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#late-ticks

  - alert: PinionTooManyClients
    expr: pinion_clients / pinion_clients_limit >= 0.9
    for: 1m
    labels: { severity: warning, problem: too-many-clients }
    annotations:
      summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connections'
      description: >-
        New connections are refused at the limit. Find leaking clients with CLIENT LIST, or raise `maxclients`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#too-many-clients

  - alert: PinionHotKey
    expr: pinion_problem{problem="hot-key"} >= 2
    for: 1m
    labels: { severity: warning, problem: hot-key }
    annotations:
      summary: One key gets a large share of the requests to {{ $labels.instance }}
      description: HOTKEYS TOP names it. Cache it in the clients, or split it into several keys.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#hot-key

  - alert: PinionIdleCores
    # A load near the threshold makes the verdict come and go. Short gaps do not restart the wait.
    expr: max_over_time(pinion_problem{problem="idle-cores"}[45s]) >= 2
    for: 1m
    labels: { severity: warning, problem: idle-cores }
    annotations:
      summary: '{{ $labels.instance }} is busy but leaves CPUs unused'
      description: Raise `cores`, or set it to `all`, and restart the server.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#idle-cores

  - alert: PinionUnevenCores
    expr: pinion_problem{problem="uneven-cores"} >= 2
    for: 2m
    labels: { severity: warning, problem: uneven-cores }
    annotations:
      summary: One core of {{ $labels.instance }} does most of the work
      description: Look for a hot key or a shared hash tag with HOTKEYS TOP, and spread the load over more connections.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#uneven-cores

- name: pinion-cluster
  interval: 15s
  rules:
  - alert: PinionNoMajority
    expr: count by (job, namespace) (pinion_problem{problem="no-majority"} >= 2)
    for: 30s
    labels: { severity: critical, problem: no-majority }
    annotations:
      summary: '{{ $value }} node(s) of {{ $labels.job }} cannot reach a majority'
      description: >-
        The cluster cannot fail over or change. Restart the missing voters or repair the network. If they are lost for
        good, run `pinion-ctl cluster recover`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#no-majority

  - alert: PinionSlotsUnserved
    expr: max by (job, namespace) (sum without (state) (pinion_cluster_slots{state!="served"})) > 0
    for: 30s
    labels: { severity: critical, problem: slots-unserved }
    annotations:
      summary: '{{ $value }} slots of {{ $labels.job }} are not served'
      description: >-
        Requests for their keys fail. `pinion-ctl cluster status` shows the primary that is down. Restart it, or promote
        a replica with `pinion-ctl cluster failover`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#slots-unserved

  - alert: PinionNodeDown
    expr: max by (job, namespace) (sum without (role) (pinion_cluster_nodes{state="down"})) > 0
    for: 1m
    labels: { severity: warning, problem: node-down }
    annotations:
      summary: '{{ $value }} node(s) of {{ $labels.job }} are down'
      description: >-
        `pinion-ctl cluster status` names them. Restart each node, or start a new one and run `pinion-ctl cluster
        replace`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#node-down

  - alert: PinionMissingReplicas
    expr: max by (job, namespace) (pinion_cluster_shards_missing_replicas) > 0
    for: 5m
    labels: { severity: warning, problem: missing-replicas }
    annotations:
      summary: '{{ $value }} shard(s) of {{ $labels.job }} lack replicas'
      description: >-
        Another failure may lose their data. Restart or add nodes until each shard has `cluster-replicas` replicas.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#missing-replicas

  - alert: PinionRaftStopped
    expr: pinion_problem{problem="raft-stopped"} >= 2
    for: 1m
    labels: { severity: critical, problem: raft-stopped }
    annotations:
      summary: The node {{ $labels.instance }} takes no part in its cluster
      description: >-
        It cannot write its Raft log, or another process has its ID. Its log names the cause.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#raft-stopped

  - alert: PinionAwaitingReplica
    expr: pinion_problem{problem="awaiting-replica"} >= 2
    for: 1m
    labels: { severity: critical, problem: awaiting-replica }
    annotations:
      summary: The shard of {{ $labels.instance }} waits for a replica with newer data
      description: >-
        Its slots are not served. Start that replica, or give up its data with CLUSTER FORGET.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#awaiting-replica

  - alert: PinionDataSetAside
    expr: pinion_problem{problem="data-set-aside"} >= 2
    for: 1m
    labels: { severity: warning, problem: data-set-aside }
    annotations:
      summary: The node {{ $labels.instance }} has set data aside
      description: >-
        It may hold writes that a failover has lost. Inspect the directory `before-failover-*`, then delete it.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#data-set-aside

  - alert: PinionShardInOneZone
    expr: count by (job, namespace) (pinion_problem{problem="shard-in-one-zone"} >= 2)
    for: 15m
    labels: { severity: warning, problem: shard-in-one-zone }
    annotations:
      summary: All nodes of a shard of {{ $labels.job }} are in one zone
      description: >-
        Losing that zone loses the shard. `pinion-ctl doctor` names it. Give it a replica in another zone.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#shard-in-one-zone

  - alert: PinionNodeDegraded
    expr: |-
      min by (job, namespace, node) (pinion_cluster_node_score) <= 50
      unless on (job, namespace, node) pinion_cluster_node_state{state=~"down|unknown"}
    for: 5m
    labels: { severity: warning, problem: node-degraded }
    annotations:
      summary: Node {{ $labels.node }} of {{ $labels.job }} has a health score of {{ $value }}
      description: >-
        `pinion-ctl cluster status` gives the reason. Relieve the node, or empty it with `pinion-ctl cluster drain`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#node-degraded

  - alert: PinionMigrationFailing
    expr: sum by (job, namespace) (pinion_cluster_migrations{state="retrying"}) > 0
    for: 2m
    labels: { severity: warning, problem: migration-failing }
    annotations:
      summary: '{{ $value }} slot migration(s) of {{ $labels.job }} keep failing'
      description: >-
        CLUSTER GETSLOTMIGRATIONS on the source gives the error. Check that the target is up and has enough memory.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#migration-failing

  - alert: PinionRecentFailover
    expr: |-
      max by (job, namespace) (
        pinion_cluster_failover_loss_seconds > 0 and on (job, instance) pinion_problem{problem="recent-failover"} > 0
      )
    labels: { severity: warning, problem: recent-failover }
    annotations:
      summary: An unplanned failover in {{ $labels.job }} may have lost writes
      description: >-
        The window of possibly lost writes is {{ $value | humanizeDuration }} long. `pinion-ctl cluster status` shows
        the shard and the time. Rewrite or delete the keys that changed then.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#recent-failover

- name: pinion-replication
  interval: 15s
  rules:
  - alert: PinionPrimaryLinkDown
    expr: |-
      pinion_replication_link_down_seconds >= 3
      unless on (job, instance) (pinion_replication_sync_in_progress == 1 or pinion_replication_stopped == 1)
    for: 30s
    labels: { severity: critical, problem: primary-link-down }
    annotations:
      summary: Replica {{ $labels.instance }} has had no link to its primary for {{ $value | humanizeDuration }}
      description: >-
        Its data is getting stale. Check the primary, the network and `masterauth`; the replica's log gives the error.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#primary-link-down

  - alert: PinionReplicationStopped
    expr: pinion_replication_stopped == 1
    for: 15s
    labels: { severity: critical, problem: replication-stopped }
    annotations:
      summary: Replica {{ $labels.instance }} has stopped at a command that failed
      description: Its log names the command. Remove the cause, then start a new sync.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#replication-stopped

  - alert: PinionReplicaLagging
    expr: pinion_replication_replica_lag_seconds >= 5
    for: 30s
    labels: { severity: warning, problem: replica-lagging }
    annotations:
      summary: Replica {{ $labels.replica }} is {{ $value | humanizeDuration }} behind {{ $labels.instance }}
      description: >-
        A failover would lose those writes. Check the replica's CPU and the network, or reduce the write rate.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#replica-lagging

  - alert: PinionNotEnoughReplicas
    expr: pinion_problem{problem="not-enough-replicas"} >= 2
    for: 15s
    labels: { severity: critical, problem: not-enough-replicas }
    annotations:
      summary: '{{ $labels.instance }} refuses writes for lack of replicas'
      description: Bring the replicas back, or lower `min-replicas-to-write`.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#not-enough-replicas

- name: pinion-storage
  interval: 15s
  rules:
  - alert: PinionMemoryFull
    expr: increase(pinion_memory_refused_writes_total[1m]) > 0
    for: 30s
    labels: { severity: critical, problem: memory-full }
    annotations:
      summary: '{{ $labels.instance }} refuses writes for lack of memory'
      description: Raise `maxmemory`, delete keys, or choose a `maxmemory-policy` that evicts.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#memory-full

  - alert: PinionMemoryFull
    expr: pinion_problem{problem="memory-full"} == 2
    for: 2m
    labels: { severity: warning, problem: memory-full }
    annotations:
      summary: '{{ $labels.instance }} is close to its memory limit and does not evict'
      description: >-
        Writes will fail at the limit. Raise `maxmemory`, delete keys, or choose a `maxmemory-policy` that evicts.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#memory-full

  - alert: PinionMemoryOverLimit
    expr: pinion_problem{problem="memory-over-limit"} > 0
    for: 1m
    labels: { severity: warning, problem: memory-over-limit }
    annotations:
      summary: '{{ $labels.instance }} uses more memory than maxmemory'
      description: The kernel may kill the server. `INFO memory` shows what holds the memory.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#memory-over-limit

  - alert: PinionDiskFull
    expr: pinion_problem{problem="disk-full"} == 3
    for: 30s
    labels: { severity: critical, problem: disk-full }
    annotations:
      summary: The disk of {{ $labels.instance }} is full
      description: Snapshots and the AOF cannot be written. Free space in the file system of `dir`, or enlarge it.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#disk-full

  - alert: PinionDiskFull
    expr: |-
      pinion_disk_used_bytes / (pinion_disk_used_bytes + pinion_disk_available_bytes) >= 0.97
      unless on (job, instance) pinion_problem{problem="disk-full"} == 3
    for: 2m
    labels: { severity: warning, problem: disk-full }
    annotations:
      summary: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
      description: Free space in the file system of `dir`, or enlarge it.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#disk-full

  - alert: PinionAofFailing
    expr: pinion_aof_write_failed == 1 or pinion_aof_rewrite_failed == 1
    for: 30s
    labels: { severity: critical, problem: aof-failing }
    annotations:
      summary: '{{ $labels.instance }} cannot write its AOF'
      description: >-
        `pinion-ctl doctor` gives the error. Repair the disk or the permissions of `dir`; the server retries.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#aof-failing

  - alert: PinionSnapshotFailing
    expr: pinion_snapshot_failed == 1
    for: 1m
    labels: { severity: critical, problem: snapshot-failing }
    annotations:
      summary: The last snapshot of {{ $labels.instance }} failed
      description: '`pinion-ctl doctor` gives the error. Repair the disk or the permissions of `dir`, then run BGSAVE.'
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#snapshot-failing

  - alert: PinionBackupFailing
    expr: pinion_problem{problem="backup-failing"} >= 2
    for: 10m
    labels: { severity: warning, problem: backup-failing }
    annotations:
      summary: The backups of {{ $labels.instance }} fail or are overdue
      description: '`pinion-ctl doctor` gives the error. Repair the bucket or its credentials, then take a backup.'
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#backup-failing

  - alert: PinionSsdFailing
    expr: pinion_l2_shards_off > 0
    for: 30s
    labels: { severity: critical, problem: ssd-failing }
    annotations:
      summary: The SSD tier of {{ $labels.instance }} is off on {{ $value }} shard(s)
      description: I/O errors disabled it, so its keys are misses. Check the kernel log and the device.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#ssd-failing

  - alert: PinionSsdOverloaded
    expr: pinion_problem{problem="ssd-overloaded"} >= 2
    for: 2m
    labels: { severity: warning, problem: ssd-overloaded }
    annotations:
      summary: The SSD of {{ $labels.instance }} cannot keep up with the reads
      description: Give the server more memory, a faster disk or fewer slots.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#ssd-overloaded

  - alert: PinionSsdDropping
    expr: pinion_problem{problem="ssd-dropping"} >= 2
    for: 5m
    labels: { severity: warning, problem: ssd-dropping }
    annotations:
      summary: The SSD tier of {{ $labels.instance }} drops evicted items
      description: Run pinion-ctl doctor, which names the setting to change.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#ssd-dropping

- name: pinion-origins
  interval: 15s
  rules:
  - alert: PinionOriginFailing
    expr: pinion_origin_failing == 1
    for: 30s
    labels: { severity: critical, problem: origin-failing }
    annotations:
      summary: Origin {{ $labels.origin }} of {{ $labels.instance }} fails
      description: >-
        The circuit breaker is open, so missing keys cannot be loaded. Check the database and the login; the server's
        log gives the error.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#origin-failing

  - alert: PinionOriginSlow
    expr: pinion_problem{problem="origin-slow"} >= 2
    for: 1m
    labels: { severity: warning, problem: origin-slow }
    annotations:
      summary: An origin of {{ $labels.instance }} is slow
      description: >-
        `pinion-ctl doctor` names it. Check the plan of its query, and the database's load and locks.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#origin-slow

  - alert: PinionOriginBehind
    expr: pinion_origin_behind == 1
    for: 1m
    labels: { severity: warning, problem: origin-behind }
    annotations:
      summary: The change feed of origin {{ $labels.origin }} on {{ $labels.instance }} is behind
      description: Changed rows are not invalidated in time. Check the database and the feed's connection.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#origin-behind

  - alert: PinionSecondWriter
    expr: pinion_origin_second_writer == 1
    for: 1m
    labels: { severity: warning, problem: second-writer }
    annotations:
      summary: Origin {{ $labels.origin }} of {{ $labels.instance }} has a second writer
      description: Its Bloom filter is off. Stop the other writer, or remove only-writer.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#second-writer

  - alert: PinionOriginOversized
    expr: increase(pinion_origin_oversized_total[10m]) > 0
    for: 1m
    labels: { severity: warning, problem: origin-oversized }
    annotations:
      summary: Origin {{ $labels.origin }} of {{ $labels.instance }} has values that are too large to cache
      description: They are refused, or fetched for every read. Raise maxmemory or max-object-bytes.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#origin-oversized

- name: pinion-security
  interval: 15s
  rules:
  - alert: PinionCertificateExpiring
    expr: min without (certificate) (pinion_tls_certificate_expires_in_seconds) <= 0
    labels: { severity: critical, problem: certificate-expiring }
    annotations:
      summary: A TLS certificate of {{ $labels.instance }} has expired
      description: New TLS connections fail. INFO tls shows which one. Replace its file; the server reloads it.
      runbook_url: >-
       {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#certificate-expiring

  - alert: PinionCertificateExpiring
    expr: |-
      min without (certificate) (pinion_tls_certificate_expires_in_seconds) > 0
      and on (job, instance) pinion_problem{problem="certificate-expiring"} >= 2
    for: 1m
    labels: { severity: warning, problem: certificate-expiring }
    annotations:
      summary: A TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
      description: '`pinion-ctl doctor` names the one that is due. Replace its file; the server reloads it.'
      runbook_url: >-
       {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#certificate-expiring

  - alert: PinionReloadFailed
    expr: pinion_problem{problem="reload-failed"} >= 2
    for: 1m
    labels: { severity: warning, problem: reload-failed }
    annotations:
      summary: A changed secret or certificate file of {{ $labels.instance }} is invalid
      description: >-
        The old contents stay in use, but a restart may fail. The log gives the error. Correct the file.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#reload-failed

  - alert: PinionOldSecretValid
    expr: count by (job, namespace) (pinion_problem{problem="old-secret-valid"} > 0)
    for: 5m
    labels: { severity: warning, problem: old-secret-valid }
    annotations:
      summary: The cluster's old secret is still valid
      description: Some node lacks the new one. Start the nodes that are down, or remove them with CLUSTER FORGET.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#old-secret-valid

  - alert: PinionTlsPeerNameUnchecked
    expr: count by (job, namespace) (pinion_problem{problem="tls-peer-name-unchecked"} > 0)
    for: 15m
    labels: { severity: info, problem: tls-peer-name-unchecked }
    annotations:
      summary: '{{ $value }} server(s) of {{ $labels.job }} do not verify the names of their TLS peers'
      description: Outgoing links accept any certificate from the CA. `pinion-ctl doctor` names the setting to change.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" -}}
        /operate/runbooks.md#tls-peer-name-unchecked

  - alert: PinionFailedLogins
    expr: increase(pinion_acl_denied_logins_total[1m]) + increase(pinion_dashboard_failed_logins_total[1m]) >= 5
    for: 30s
    labels: { severity: warning, problem: failed-logins }
    annotations:
      summary: Logins to {{ $labels.instance }} fail repeatedly
      description: ACL LOG shows the users and addresses. Correct the client's password, or block the address.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#failed-logins

  - alert: PinionAccessDenied
    expr: |-
      increase(pinion_acl_denied_commands_total[1m]) + increase(pinion_acl_denied_keys_total[1m])
      + increase(pinion_acl_denied_channels_total[1m]) >= 10
      or increase(pinion_acl_denied_databases_total[1m]) >= 10
    for: 30s
    labels: { severity: warning, problem: access-denied }
    annotations:
      summary: ACL rules deny many requests to {{ $labels.instance }}
      description: ACL LOG shows the users and what was denied. Correct the client, or grant the right with ACL SETUSER.
      runbook_url: >-
        {{ or $externalLabels.pinion_docs "file:///usr/share/doc/pinion/docs" }}/operate/runbooks.md#access-denied
