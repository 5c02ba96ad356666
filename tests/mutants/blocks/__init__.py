"""Mutants of the block client, the block server and upkeep."""
