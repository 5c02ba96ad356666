"""Microbenchmarks of the protocol's CPU time, in one process and without a network.

Each module is a program to run with ``python -m``.  :mod:`in_process` times whole operations at the client and at a
replica.  :mod:`hash_tree` compares the authenticator with an alternative design that authenticates batches of
histories.
"""
