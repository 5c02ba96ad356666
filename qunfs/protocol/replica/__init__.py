"""The server side of the Query/Update protocol, as a state machine that does no I/O.

Start at :mod:`state_machine`, whose ``Replica`` turns each received message into a list of messages to send.

- Requests: :mod:`admission` and :mod:`culling` check an update, :mod:`execution` runs it and :mod:`acceptance` records
  it.  :mod:`queries` answers reads.  :mod:`object_sync` fetches missing versions from peers, whose own requests go
  to :mod:`peer_answers`.
- Data loss: :mod:`startup` detects it, :mod:`incarnation_tracking` tracks incarnations, and :mod:`replica_rebuild`
  rebuilds the replica.  :mod:`range_search` finds the objects of which even the ids are lost.
- Removed objects: :mod:`reaping_rule` and :mod:`reaping` replace them by tombstones.
- Contention: :mod:`contention_control` makes clients wait in a queue (:mod:`contention_queue`) or for their time
  slices (:mod:`time_slicing`).

Of ``n`` servers, ``t`` may be faulty, and ``b`` of those Byzantine.  So any b+1 servers include a correct one.  A
*repairable set* has enough servers to share a correct one with every quorum.  Sets of servers are passed as bit masks.

In this package, a *record* is an entry of an object's history (a ``Candidate``), and :mod:`acceptance` explains its
fields.  A *note* is a named value in the store that belongs to no object.  ``now`` is the monotonic time in seconds,
and ``wall_ns`` is the wall clock.
"""
