"""Benchmarks of correct clients while the cluster is under attack.

:mod:`attacking` implements ``qunfs bench attack`` with the Byzantine clients and servers of ``adversary``.  Read
it first: ``Attack`` names an attack, and ``AttackBenchmark`` measures it.  :mod:`attacked_client` is the correct
client's process.
"""
