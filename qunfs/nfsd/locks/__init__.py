"""Locks between the clients of one server: NLM v4 and NSM (docs/guides/nfs.md)."""
