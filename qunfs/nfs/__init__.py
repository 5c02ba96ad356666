"""The client side of the NFSv3 namespace procedures (RFC 1813), used by both the FUSE mount and the NFS server.

Each procedure becomes queries and at most one successful update on the replicas, whose methods are in
:mod:`qunfs.objects`.  File data does not pass through this package.

Read ``service`` first: its :class:`MetadataService` has one method for each procedure.  ``types`` has the RFC's
argument and result structures.  ``calls`` has the code that all procedures share, which sends operations through the
Query/Update client (the *core*).  ``query_update`` declares what a core offers.
"""
