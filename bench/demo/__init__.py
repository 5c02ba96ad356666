"""The demonstration: PostMark beside a dead and a lying server.

* ``command`` is ``qunfs demo``.  Read it first.
* ``faults`` kills a server and brings it back as a liar.
* ``replay`` runs the metadata operations through the client library if nothing can be mounted.
* ``view`` prints the progress and the summary.
"""
