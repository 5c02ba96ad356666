"""The replica process, which connects the state machine in :mod:`qunfs.protocol.replica` to sockets and a disk.

Start at :mod:`service`, whose ``Service`` handles a batch of messages, commits, and then replies.

- The process: :mod:`restarts` runs the service, and starts it again after some errors.  :mod:`reloading` follows
  changes of cluster.toml.
- Storage: :mod:`store` opens the data directory.  :mod:`disk_rows` combines a log (:mod:`write_ahead_log`) with an LMDB
  database (:mod:`lmdb_rows`).  :mod:`read_only` reads both without changing them.  :mod:`extents` keeps their files
  writable on a full XFS or btrfs.
- Wrong and full disks: :mod:`past_data` examines the disk at a start, and :mod:`disk_monitor` while the replica runs.
- Damage: :mod:`checksums` verifies each row, and :mod:`pages` each page.  :mod:`database_checks` decides when to
  read them all, and :mod:`damaged_rows` works out a sound copy.
  :mod:`last_record` reveals a log that has lost its end.
- Background work: :mod:`checkpoints` times the checkpoints, :mod:`version_pruner` prunes old versions of idle objects,
  and :mod:`compaction` and :mod:`database_rewrite` shrink the database file.
- Network: :mod:`fair_scheduler` schedules incoming messages fairly, and :mod:`peer_links` keeps the connections to
  other replicas.
- :mod:`drill` makes the replica faulty for a while, on its operator's order, and :mod:`wrong_answers` has the lie.
- :mod:`registers` serves the read/write registers from a separate database, and :mod:`register_catch_up` copies
  those that are missing from the peers.

The subpackage :mod:`blocks` is the block server, a second process that stores replicated contents.
"""
