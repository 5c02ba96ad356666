"""``qunfs bench nfs-server``: compare the qunfs NFS server with nfs-ganesha and with a qunfs FUSE mount.

Read :mod:`comparison` first.  It starts each of the three servers in :mod:`launchers` and measures it.  Each
:mod:`client` process runs one of the :mod:`workloads`, through either :mod:`over_nfs` or :mod:`over_fuse`.
"""
