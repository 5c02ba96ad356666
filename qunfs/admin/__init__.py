"""Administrative operations behind the commands, with their safety checks.

* ``session.py`` runs work through a temporary client.  Read it first.
* ``servers.py`` finds and stops this machine's processes, and ``server_start.py`` starts its replicas.
* ``empty_start.py`` decides whether a server may start without data.  ``disk_checks.py`` refuses another server's disk.
* ``membership_changes.py``, ``rebuild.py``, ``resize.py`` and ``upgrade.py`` change a running cluster.
* ``drill.py`` makes a server faulty for a while, if the cluster can spare it.
* ``compact.py`` and ``contents.py`` support maintenance of the replicas and the block servers.
* ``inspect.py``, ``locks.py``, ``mounts.py`` and ``scan_reports.py`` report on objects, locks, mounts and scan results.
* ``live_dump.py`` dumps a running cluster, and ``salvage.py`` a stopped one.  ``volumes.py`` creates volumes.
* ``lost_folders.py`` finds the lost contents folders.  ``folders.py`` refuses to replace them, and gives them up.

The subpackage ``health`` finds a cluster's problems, and decides whether a server can be spared.  ``metrics`` exports
figures to Prometheus, and ``deploy`` generates units, manifests and alerts.
"""
