"""Measuring, whatever is measured: processor time, latencies, client processes, runs, rounds, what a result looks like.

Begin reading at ``runs``.  A baseline that has servers with counters and clients in loops is measured by the same code
(docs/reference/benchmarks.md).
"""
