"""The Query/Update replication protocol (Abd-El-Malek et al., SOSP 2005), for operations on one or several objects.

A client sends each operation to a quorum of replicas.  Replicas reject an update that is based on an outdated version,
and the client then repairs the object or retries.  Comments that cite a section, figure or line refer to that paper.

* ``model``: the types and messages that clients and replicas share.  Read ``model/history.py`` first.
* ``client``: the client's state machine.  It imports only ``model``.
* ``store``: a replica's histories and object versions.  It imports only ``model``.
* ``replica``: the replica's state machine.  It imports ``model`` and ``store``.

The code uses no I/O, clock, randomness or threads.  Time and randomness come in as arguments, and messages go out as
return values.  The caller must persist the state before it sends them.  See docs/internals/protocol.md.
"""
