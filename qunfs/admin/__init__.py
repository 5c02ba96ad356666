"""Administration finds out how a cluster is, and has the safety rules for starting, rebuilding and changing it."""
