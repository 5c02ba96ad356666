"""Check and repair a whole namespace while it is in use.

The check compares the tree that quorums return with the state of each replica and with a client's contents folder.

* :mod:`qunfs.fsck.check` has ``Check``, which runs all steps and returns a ``Report``.  Read it first.
* :mod:`qunfs.fsck.fault_detection` finds suspected faults in the scan database.
* :mod:`qunfs.fsck.confirming` rules out those caused by concurrent changes.
* :mod:`qunfs.fsck.repairing` repairs the confirmed faults.
* :mod:`qunfs.fsck.row_comparison` compares every replica's rows with those of the others.
* :mod:`qunfs.fsck.contents` checks a contents folder.
* :mod:`qunfs.fsck.removed_objects` and :mod:`qunfs.fsck.expired_sessions` help replicas to discard obsolete metadata.
"""
