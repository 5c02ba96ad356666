"""Cluster configuration: ``cluster.toml``, and the private keys of each principal (a server or a client).

:func:`create` makes a cluster directory, and :func:`load` reads it into a :class:`Cluster`.  Read ``model.py`` first.

* ``file.py``, ``tables.py`` and ``lenient_toml.py`` parse the file.  ``times.py`` and ``snapshots.py`` are two tables.
* ``config_updates.py`` and ``resizing.py`` write its next version, and ``toml_editing.py`` keeps the user's comments.
* ``history.py``, ``fork_check.py``, ``reload_check.py`` and ``origin.py`` refuse an outdated, forked or copied file.
* ``keys.py`` writes private keys, and ``key_files.py`` reads them.
* ``bundling.py``, ``cards.py`` and ``accepting.py`` carry keys and the file from one machine to another.
* ``unreviewed.py`` decides which proposed files an operator has accepted in advance.

A host needs only cluster.toml and the directories of the principals that run on it::

    DIR/cluster.toml                          public: quorums, addresses, certificates, rights, times, root attributes
    DIR/cluster.toml.old                      the file as it was before the last change
    DIR/cluster.toml.taken                    the last version that this machine accepted; each server keeps one too
    DIR/unreviewed.toml                       the admin's key that this machine trusts, and for which kinds of change
    DIR/origin                                the directory's own path and inode number, which expose a copy
    DIR/cards/ID/                             private keys from ``qunfs card``, until cluster.toml names them
    DIR/servers/I/{cert.pem,key.pem,mac.key}  private to server I (0700); its data goes to servers/I/data
    DIR/servers/I/socket                      the Unix socket of server I, while it runs
    DIR/servers/I/types/NAME.py               a user-defined object type that server I runs
    DIR/clients/NAME/{cert.pem,key.pem}       private to client NAME (0700); file contents go to clients/NAME/contents
    DIR/servers/I/blocks, DIR/clients/NAME/contents.key      only with replicated contents
"""

from qunfs.cluster.cluster_creation import create
from qunfs.cluster.file import load
from qunfs.cluster.model import FILE_NAME, Client, Cluster, Genesis, Rights, Server, Squash
from qunfs.cluster.times import Times

__all__ = ["FILE_NAME", "Client", "Cluster", "Genesis", "Rights", "Server", "Squash", "Times", "create", "load"]
