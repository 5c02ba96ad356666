"""Management of a cluster's processes and mounts on the local machine.

Start with `lock_files`, by which a daemon is known to run, and `daemon_records`, which says what such a file holds.
`processes` finds, starts and stops daemons by them.  `protocol_18` finds those that an upgrade has yet to restart.

* `systemd_units` does the same through systemd, and `systemd_notify` reports readiness to it.
* `mounts` lists and unmounts mounts, and `fuse_checks` checks that FUSE is usable.
* `mount_table` finds the device into which a path leads, and `mount_daemons` the process that serves it.
* `reloading` makes replicas reload cluster.toml.  `directory_tracking` follows a moved cluster directory.
* `deaths` tells why a replica has ended, and `serve_options` how to start it again.  `disks` finds a missing disk.
* `drill_orders` passes the faults of ``qunfs drill``, which `drill_faults` lists, to a replica.
* `log_file`, `throttle`, `task_dump` and `metrics_channel` provide logs and diagnostics.
* `proc_files` reads the /proc files of a mount's callers without deadlocks, and `thread_status` interprets some.
"""
