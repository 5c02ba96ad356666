"""The PBFT protocol as state machines without I/O or clocks, compiled like Q/U's (:mod:`qunfs.native`).

* ``ordering`` is the replica's state machine.  Read it first.
* ``agreement`` runs the three phases and the checkpoints, and ``slots`` is its message log.
* ``state`` executes batches and stores the results.
* ``client`` is the client's state machine.
* ``messages`` defines the wire format, ``macs`` the authentication, and ``tuning`` the parameters.
"""
