"""The model of a cluster's health that all commands share.

:mod:`.collect` queries the cluster, and returns a :class:`.view.ClusterView`.  The rules are pure functions of that
view: :mod:`.problems` derives a list of :class:`.codes.Problem`, and :mod:`.stop_safety` decides from those whether a
server can be spared.  Read :mod:`.codes` first.

A problem carries its remedy as steps (:mod:`qunfs.base.steps`), which :mod:`.advice` checks by their actions.  No rule
reads a message, so every message can be reworded.

* ``status_queries.py`` and ``direct_queries.py`` fetch the replicas' status replies.
* ``replicas.py`` interprets them.
* ``contents_problems.py`` has the rules for block servers, and ``silent_servers.py`` those for a server that is down.
* ``proofs.py`` remembers the proofs against servers on this machine, and ``accusations.py`` shares them.
* ``probe.py`` tests a real read and write, and ``disk_agreement.py`` compares the disks after crashes.
"""
