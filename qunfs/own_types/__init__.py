"""Object types that users write, and replicas serve beside the file system's (docs/reference/api.md).

Nobody has checked that such a method is deterministic, and replicas whose states differ can neither answer nor be
rebuilt.  So every call is a query first, its *trial*, which keeps no change and tells the digest of what would come of
it.  If the trial would change something, the client sends an update with that digest, and a replica accepts only if it
arrives at the same.  Whatever a method does, replicas that hold one version of an object hold the same rows.
"""
