"""Benchmarks.

``harness`` measures, whatever is measured.  ``workloads``, ``soak`` and ``room`` are what is measured, and
``baselines`` is the protocol that ours is compared with.  ``report`` shows results.  ``system`` makes the temporary
clusters that all of them run on, and ``comparing`` runs workloads and baseline at each level of faults.
"""
