"""Administration: how a cluster is, and the safety rules for starting, rebuilding and changing it."""
