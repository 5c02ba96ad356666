"""Network drivers that run the protocol clients, which do no I/O themselves, under trio.

Read ``base`` first.  Its ``ClientNetworkDriver`` keeps the connections to the servers, runs the timers, and reloads
cluster.toml.  ``interface`` is what it needs from a protocol client.

* ``client`` has ``QuClient`` and ``open_client``, for queries and updates.
* ``holder`` has ``LeaseHoldingClient``, a ``QuClient`` with delegations and write-back for mounts.
* ``registers`` has ``Registers`` and ``open_registers``, for read/write registers.
* ``timeouts`` has ``move_on_if_stalled``, with which commands and jobs wait for any of these.

The other modules are small helpers for clocks, polling, reconnecting, observers and resizes.
"""
