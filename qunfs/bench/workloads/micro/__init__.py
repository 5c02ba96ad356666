"""Processor time of the protocol's parts, in one process and without a network."""
