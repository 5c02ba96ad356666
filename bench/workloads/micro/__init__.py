"""Time the protocol's operations at a client and at a replica, in one process and without a network."""
