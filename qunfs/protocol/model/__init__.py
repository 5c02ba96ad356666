"""The data types, messages and pure functions that Query/Update clients and replicas share.

* :mod:`.history`: timestamps, records (``Candidate``) and each replica's ``ReplicaHistory``.  Read this first.
* :mod:`.quorum`, :mod:`.recursive_quorum`: ``QuorumSystem``, which decides whether a set of servers is large enough.
* :mod:`.call`, :mod:`.operation`: a method call as an application submits it, and as replicas receive it.
* :mod:`.methods`: the ``Registry`` of methods that replicas run, and the object state that those see.
* :mod:`.classify`: decides from a quorum's histories whether an object can be updated or needs repair.
* :mod:`.messages`, :mod:`.parsing`, :mod:`.authenticator`: the wire format, its validation, and MACs over histories.
* :mod:`.errors`, :mod:`.limits`: the exceptions, and the limits on sizes, rates and times.

The smaller modules each define the shared part of one feature, such as leases or the change feed
(:mod:`.change_feed_pages`).
"""
