"""The long-running processes, each of which wires the other packages together.

* Replica: ``serve_process.py``, which also starts the block server in ``serve_blocks.py``.
* FUSE mount: ``mount_process.py`` serves a :class:`.mount_request.MountRequest`.  Read it first.
* NFS server: ``nfs_process.py``.  It shares ``client_process.py``, ``block_access.py`` and ``snapshot_access.py`` with
  mounts.
* Upkeep: ``upkeep_process.py`` schedules gc, scrub and snapshots, and runs each in a child, ``upkeep_run.py``.
"""
