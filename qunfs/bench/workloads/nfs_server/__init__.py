"""Our NFS server beside nfs-ganesha and beside our FUSE mount (docs/reference/benchmarks.md).

:mod:`turns` starts each of the :mod:`contestants` and measures it.  A :mod:`client` process runs one of the
:mod:`workloads`, either :mod:`over_nfs` or :mod:`over_fuse`.
"""
