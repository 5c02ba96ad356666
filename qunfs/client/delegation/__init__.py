"""A mount's side of delegations: answer queries from local copies of objects, and queue updates for write-back.

Read ``holder`` first.  Its ``Holder`` extends the protocol's ``Client``, and likewise does no network I/O.

* ``lease_lifecycle`` opens, renews and returns the lease, and ``object_copies`` caches the delegated objects.
* ``caching_client`` runs queries and updates on those copies.
* ``write_back_queue`` is the journalled write-back queue, and ``write_back_sender`` sends it to the replicas in
  *chains*: batches that stop at their first failure.
* ``update_merging`` merges queued updates, and ``commit_timestamps`` stamps queued commits.
* ``conflicts`` handles the queued updates that the replicas refuse.

See docs/internals/leases.md for the rules.
"""
