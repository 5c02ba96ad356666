"""The benchmarks behind ``qunfs bench``, and the demonstration.  No other package imports this one.

    jobs x cells --scheduler--> rows --summary--> lines --> table, CSV, JSON, plot, page

* ``rows`` defines cells, cases and rows.  Read it first, and then ``measure``, which has the scheduler and the summary.
* ``jobs`` are the workloads, and ``cells`` starts what they run on.
* ``system`` creates temporary clusters, and ``distant`` simulates network latency.
* ``report`` turns lines into tables, files and plots.
* ``baselines`` implements PBFT, the protocol that qunfs is compared with.
* ``adversary`` has the servers and clients that misbehave.
* ``commands`` is the command line of the benchmarks, and ``demo`` that of the demonstration.
"""
