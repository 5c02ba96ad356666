"""The Python API's own code (docs/reference/api.md).  Programs import these names from ``qunfs``.

Read ``client`` first: :func:`connect` opens a :class:`Client`, which runs NFSv3 procedures and the methods of
user-defined types.  ``clusters`` starts and stops this machine's servers, and ``own_types`` runs those types.  The
other names of the API are re-exported from other packages.
"""
