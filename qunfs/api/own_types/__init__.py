"""User-defined object types, which replicas serve beside the file system's (docs/reference/api.md).

A user's method may not be deterministic, and replicas whose states diverge can neither answer nor be rebuilt.  So every
call first runs as a query, the *trial*, which stores nothing and returns a digest of its result and changes.  If there
are changes, the client sends an update with that digest, the *commit*.  A replica accepts the commit only if it
computes the same digest.  So whatever a method does, replicas with the same version of an object have the same rows.

Read ``object_type`` first: users declare types with its :class:`ObjectType`.  ``execution`` runs trials and commits in
a replica, and ``installed`` copies the types' source files to servers and loads them.  The client side is in
:mod:`qunfs.api.client`.
"""
