"""An NFS server gives locks to its clients by NLM v4 and NSM (docs/guides/nfs.md)."""
