"""Byzantine (malevolent) servers and clients, for the demonstration, the benchmarks and the tests.

* :mod:`malevolent` runs a lying replica in place of an honest one.  Read it first.
* :mod:`lying` has ``LyingReplica``, the base class that falsifies replies with the functions in
  :mod:`lies`.
* :mod:`adaptive_liars` has replicas that adapt their lies to each retry of a client.
* :mod:`lying_blocks` runs a lying block server.
* :mod:`malevolent_client` runs a client with one of the attacks in :mod:`attacks`.
"""
