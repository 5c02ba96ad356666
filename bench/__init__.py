"""The benchmarks behind ``qunfs bench``, and the demonstration.  No other package imports this one.

* ``system`` creates the temporary clusters that benchmarks run on.  Read it first, and then ``harness/runs.py``.
* ``harness`` holds the measuring code that all benchmarks share, and the JSON format of the results.
* ``workloads``, ``soak`` (a long run) and ``room`` (disk space per file) are the individual benchmarks.
* ``baselines`` implements PBFT, the protocol that qunfs is compared with.
* ``levels`` measures the cost of each *fault level*, that is, of each number ``b`` of Byzantine servers tolerated.
* ``paper_suite`` runs the Q/U paper's benchmarks and the PBFT baseline at each fault level.
* ``distant`` simulates network latency.
* ``report`` turns results into tables, plots and an HTML page.
* ``adversary`` has the servers and clients that misbehave.
* ``commands`` is the command line of the benchmarks, and ``demo`` that of the demonstration.
"""
