"""Copy a cluster's objects, blocks and registers to a new set of servers (docs/internals/maintenance.md).

The copy runs in passes while clients keep working.  Each pass transfers what has changed since the previous one.  The
old servers are then *sealed*, so that they refuse all clients, and the final passes complete the copy.

* :mod:`qunfs.maintenance.resize.objects` has ``ObjectMover``, which copies the replicas' objects.  Read it first.
* :mod:`qunfs.maintenance.resize.blocks` has ``BlockMover``, which copies blocks, pins and the snapshot catalog.
* :mod:`qunfs.maintenance.resize.registers` has ``RegisterMover``.

:mod:`qunfs.admin.resize` runs the steps of a resize.
"""
