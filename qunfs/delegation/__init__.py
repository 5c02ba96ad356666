"""A client that holds delegations: it answers from its own copies, and can gather updates.  Start at ``holder``."""
