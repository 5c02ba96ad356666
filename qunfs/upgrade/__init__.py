"""Convert the data of earlier releases to the present formats, before a daemon opens it.

Each module handles one kind of data.  The rest of qunfs knows only the present format of each.

* :mod:`database` rewrites a replica's database, and :mod:`objects` converts the rows in it.
* :mod:`blocks` converts a block store, and :mod:`journal` a mount's unsent updates.
* :mod:`contents_folder` converts a contents folder, with :mod:`folder_notes` and :mod:`file_moves`.

Replicas compare their objects, so no server can convert those alone.  These keep their readers:

* a revocation list's rows for single uids and gids (``objects/revocations.py``)
* entries of the duplicate-request cache without a time (``protocol/replica/duplicate_requests.py``)
* removed objects without a final version (``objects/fsck_methods.py``)
* files whose holes were not counted (``objects/contents.py``)
* upkeep's records in registers, which may lack fields or hold free text (``maintenance/upkeep``)

Where an old record only lacks something, its reader has a default instead of a conversion.  That goes for a replica's
notes, the tables of a block store, the list of NFS lock clients, cluster.toml, dumps and benchmark results.

The files in ``run/`` cannot be converted, because daemons of the previous release still write them during an upgrade.
``host/protocol_18.py`` reads them, and a replica deletes its own when it starts.
"""
