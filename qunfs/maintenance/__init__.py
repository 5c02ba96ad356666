"""Jobs that visit a whole namespace.

Each subpackage imports only those after it:

* ``resize`` copies all objects and blocks to new servers.
* ``snapshots`` takes, lists and restores snapshots.
* ``upkeep`` collects and scrubs blocks.
* ``dump`` saves and loads a namespace, and ``fsck`` checks and repairs it.
* ``mirror`` keeps a local copy of the namespace by following its changes.
* ``scan`` visits all objects.  Read it first.
"""
