"""A replica's store of histories and object versions, kept as rows in an ordered key-value map with a write-ahead log.

Read :mod:`.interface` first: ``StoreView`` is what the replica uses, and ``Rows`` is the map beneath it, which the
package ``qunfs.server`` implements on disk.  ``VersionStore`` implements ``StoreView`` in three layers:

* :mod:`.object_cache` caches objects in memory (:mod:`.cached_object`, :mod:`.version_tree`, :mod:`.loading`).
* :mod:`.version_pruning` prunes old versions, compacts idle objects (:mod:`.idle_compression`), and writes tombstones.
* :mod:`.versions` adds versions, logs the calls (:mod:`.call_log`), and writes checkpoints.

:mod:`.layout` lists the keys of all rows.  In identifiers, to *rest* is to prune and compact an idle object, and to
*reap* is to replace a removed object by a tombstone.

A *checkpoint* writes the changes in memory to the rows, and until then they are *unwritten*.  An object's *head* is
its current version, and its *base* is the newest version that is known to be established.
"""
