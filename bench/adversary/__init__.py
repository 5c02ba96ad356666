"""Byzantine (malevolent) servers and clients, for the demonstration, the benchmarks and the tests.

* :mod:`malevolent` runs a lying replica in place of an honest one.  Read it first.
* :mod:`lying` has ``LyingReplica``, the base class that falsifies replies with the functions in
  :mod:`lies`.
* :mod:`adaptive_liars` has replicas that adapt their lies to each retry of a client.
* :mod:`lying_blocks` runs a lying block server.
* :mod:`malevolent_client` runs a client with one of the attacks in :mod:`attacks`.

The modules use the terms of docs/internals/protocol.md.  A *history* is one replica's latest records for an object, and
its *authenticator* (``vector``) has one MAC for each server.  A *barrier* and a *copy* are the two steps that repair an
unfinished update.  Clients that contend for an object wait in the replicas' *queue*, in the order of their *tickets*,
until they are *called*.
"""
