"""Scans over all objects of a cluster, for fsck, garbage collection and other maintenance.

There are two ways to find objects.  Read walk.py first.

* ``Walk`` (walk.py) follows directory entries with quorum reads, and records what it finds in a ``ScanDatabase``, a
  temporary SQLite database (namespace_database.py).
* ``ObjectListComparison`` (object_lists.py) merges and compares the object lists of the individual replicas.  With
  its results, lagging.py updates replicas that are behind, and abandoned_records.py attributes abandoned records to
  clients.

replica_status.py parses a replica's status report, throttle.py throttles long scans, and stragglers.py bounds the wait
for the last servers.
"""
