"""Take, list, read, scrub and restore snapshots (docs/internals/maintenance.md).

A snapshot is a read-only copy of the namespace, stored in encrypted blocks.  The block servers *pin* those blocks,
which means that they keep them until an expiry date.  Replicas store no part of a snapshot.

* :mod:`taking` creates a snapshot.  Read it first.
* :mod:`table` stores the metadata rows as a hash tree, the *table*, and runs queries on it.
* :mod:`catalog` lists snapshots.  A ``Snapshot`` combines the servers' ``CatalogEntry`` with the
  ``SnapshotHeader``, the block that points to the table.
* :mod:`restoring` and :mod:`exact_restore` restore files from a snapshot, after
  :mod:`volume_check` has approved their destination.  :mod:`chains` sends their updates,
  :mod:`drafts` clears up after an interrupted one, and :mod:`restore_lock` keeps a second one out.
* :mod:`scrubbing` and :mod:`retention` repair, prolong and drop snapshots.
"""
