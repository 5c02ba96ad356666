"""Dump a whole namespace to a file of JSON lines, and load such a file into a new cluster.

A dump holds metadata and the root hashes of files, but no file data. docs/reference/formats.md describes the format.

* :mod:`taking` has ``Dump``, which reads the namespace through a mirror.  Read it first.
* :mod:`copy` holds the objects in a temporary database in between.
* :mod:`own_objects` reads and loads the objects of user-defined types.
* :mod:`reading` fills such a database by walking a subtree, for comparing and restoring snapshots.
* :mod:`salvage` fills it from stopped replicas' stores, as :mod:`version_choice` decides.
* :mod:`writing` turns the database into lines, which :mod:`lines` encodes and parses.
* :mod:`replacing` checks the dump that a new one would replace.
* :mod:`loading` has ``Load``, which recreates the objects.
"""
