"""Management of a cluster's processes and mounts on the local machine.

Start with `processes`, which starts, finds and stops replicas through pid files.

* `systemd_units` does the same through systemd, and `systemd_notify` reports readiness to it.
* `mounts` lists and unmounts mounts, and `fuse_checks` checks that FUSE is usable.
* `mount_table` finds the device into which a path leads, and `mount_daemons` the process that serves it.
* `reloading` makes replicas reload cluster.toml.  `directory_tracking` ties a process to its cluster directory.
* `deaths` and `serve_options` record how a replica was started and why it ended.  `disks` finds a missing disk.
* `drill_orders` passes the faults of ``qunfs drill`` to a replica.
* `log_file`, `throttle`, `task_dump` and `metrics_channel` provide logs and diagnostics.
* `proc_files` reads the /proc files of a mount's callers without deadlocks, and `thread_status` interprets some.
"""
