"""Check and repair a whole namespace while it is in use.

The check compares the tree that quorums return with the state of each replica and with a client's contents folder.

* :mod:`check` has ``Check``, which runs all steps and returns a ``Report``.  Read it first.
* :mod:`fault_detection` finds suspected faults in the scan database.
* :mod:`confirming` rules out those caused by concurrent changes.
* :mod:`repairing` repairs the confirmed faults.
* :mod:`row_comparison` compares every replica's rows with those of the others.
* :mod:`contents` checks a contents folder.
* :mod:`removed_objects` and :mod:`expired_sessions` help replicas to discard obsolete metadata.
"""
