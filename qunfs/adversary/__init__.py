"""Byzantine (malevolent) servers and clients, for the demonstration, the benchmarks and the tests.

* :mod:`qunfs.adversary.malevolent` runs a lying replica in place of an honest one.  Read it first.
* :mod:`qunfs.adversary.lying` has ``LyingReplica``, the base class that falsifies replies with the functions in
  :mod:`qunfs.adversary.lies`.
* :mod:`qunfs.adversary.adaptive_liars` has replicas that adapt their lies to each retry of a client.
* :mod:`qunfs.adversary.lying_blocks` runs a lying block server.
* :mod:`qunfs.adversary.malevolent_client` runs a client with one of the attacks in :mod:`qunfs.adversary.attacks`.
"""
