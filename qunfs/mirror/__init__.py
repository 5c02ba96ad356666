"""Keep a copy of the replicas' objects up to date, for resizes, snapshots and dumps (docs/internals/mirror.md).

Start at :mod:`.passes`, whose ``Copier`` finds and reads changed objects.  :mod:`.namespace` has the ``Mirror``, which
copies into SQLite and brings that copy to one moment.
"""
