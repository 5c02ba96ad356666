"""The code that the front ends share, from a connection to the replicas up to open files.

Each subpackage imports only those after it:

* ``vfs`` is the file layer: open files, caches and write-back.  Read it first.
* ``locks`` holds file locks across the cluster.
* ``blocks`` stores files as trees of encrypted blocks.
* ``driver`` gives the protocol's client a network and a clock.
* ``delegation`` is a client that holds leases, and can answer without the replicas.
"""
