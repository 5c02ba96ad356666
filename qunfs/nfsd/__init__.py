"""An NFS server: NFS v3, MOUNT v3 and NLM v4 over TCP, in front of the metadata service (docs/guides/nfs.md)."""
