"""Benchmarks that call MetadataService directly, without the kernel or FUSE.

Read :mod:`service` first.  It starts a :mod:`service_client` process, which runs :mod:`nfs_procedures` (``qunfs bench
nfs``), :mod:`direct_postmark` (``qunfs bench postmark --direct``) or :mod:`directory_growth` (``qunfs bench scale``).
:mod:`creates` implements ``qunfs bench creates``, which also measures a mount, and :mod:`many_mounts` its
``--separate-mounts``.
"""
