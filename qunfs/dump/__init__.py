"""Dump a whole namespace to a file of JSON lines, and load such a file into a new cluster.

A dump holds metadata and the root hashes of files, but no file data. docs/reference/formats.md describes the format.

* :mod:`qunfs.dump.taking` has ``Dump``, which reads the namespace through a mirror.  Read it first.
* :mod:`qunfs.dump.copy` holds the objects in a temporary database in between.
* :mod:`qunfs.dump.reading` fills such a database by walking a subtree, for comparing and restoring snapshots.
* :mod:`qunfs.dump.salvage` fills it from stopped replicas' stores, as :mod:`qunfs.dump.version_choice` decides.
* :mod:`qunfs.dump.writing` turns the database into lines, which :mod:`qunfs.dump.lines` encodes and parses.
* :mod:`qunfs.dump.loading` has ``Load``, which recreates the objects.
"""
