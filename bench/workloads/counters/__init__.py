"""Benchmarks of the protocol itself, on counter objects and registers.

* :mod:`counter` (read it first): ``qunfs bench counter``.  Its ``Load`` describes a set of closed-loop clients.
* :mod:`ablation` and :mod:`hypothetical`: ``qunfs bench counter --details``.
* :mod:`contention`, :mod:`registers` and :mod:`catch_up_cost`: ``qunfs bench contention``, ``registers`` and ``sync``.

A closed-loop client starts its next operation as soon as the previous one completes.
"""
