"""Measurement code that all benchmarks share.

A *run* is one measurement, a *record* holds the medians of a configuration's runs, and a *document* is the JSON output
of one command.  A run is *disturbed* if unrelated programs used too much CPU time during it.

* ``runs`` measures a run.  Read it first.  It works for any protocol whose servers report counters, including PBFT.
* ``clients`` controls the client processes that generate load, and ``closed_loop`` runs inside them.
* ``cpu_usage``, ``servers``, ``replicas`` and ``latencies`` collect CPU time, memory, counters and percentiles.
* ``rounds`` alternates between configurations, and ``targets`` describes the file systems that are compared.
"""
