"""The client side of the Query/Update protocol: queries, updates and repairs, without any I/O.

Read ``state_machine`` first.  Its ``Client`` runs each operation as a generator that yields what it waits for.

* ``query``, ``update`` and ``repair`` implement the operations, and share a ``context.ClientContext``.
* ``phase`` defines one round trip to a quorum, and ``quorum_rpc`` runs it.
* ``update_round`` and ``query_round`` judge the replies to one request.
* ``history_cache`` keeps the object histories that servers have sent, and ``repair_plan`` builds requests from them.
* ``loss_check`` finds out that a repair cannot succeed.
* ``server_choice`` tracks which servers may be lying, and so which ones to contact first.
* ``operation_queues`` orders this client's operations.  ``queueing`` and ``contention`` deal with competing clients.
* ``lease_recall``, ``lease_flushes`` and ``lease_exemptions`` deal with the leases of other clients.

A set of servers is usually an ``int`` bitmap.  A *liar* is a malevolent (Byzantine) server, and "b+1 servers" means
more servers than can lie.  docs/internals/protocol.md has the arguments for safety.
"""
