"""The client side of cluster-wide file locks (docs/internals/locks.md).

Each mount or NFS server has one :class:`Locker`, which arbitrates between its own programs in memory.  For each locked
file it holds a *claim* at the replicas: the byte ranges that it may grant.  A :class:`ClaimKeeper` maintains that
claim.  A locker that needs a claimed range sends a *recall*, which makes the holder shrink its claim to what is really
locked.  A claim whose holder does not answer is revoked, and :class:`Fence` then fails the writes that were made under
it.

Read ``locker`` first, then ``claim_keeper``, which uses these parts:

* ``table`` and ``ranges`` hold the local locks, and ``dependent_writes`` tracks what was written under them.
* ``claims`` calls the replicas, whose side is :mod:`qunfs.objects.locks`.
* ``recall_mailbox`` and ``claim_validity`` find out whether this locker's claims have been recalled.
* ``competing_claims``, ``recall_tracker`` and ``poll_pacing`` deal with other lockers' claims.

This package has no I/O, clock or scheduler of its own, and gets them through the interfaces in ``interfaces``.
"""
