"""Keep a copy of the replicas' objects up to date, for resizes, snapshots and dumps (docs/internals/maintenance.md).

* ``Copier`` (incremental_copy.py) finds and reads the changed objects.  Read it first.
* ``ChangeFeedReader`` (change_feed.py) reads the replicas' feeds of changed objects, and ``CopyProgress``
  (copy_progress.py) tracks which versions remain to be copied.
* ``Mirror`` (namespace.py) is a copier into SQLite that can reach a consistent point-in-time state. cache.py keeps its
  file between runs.
"""
