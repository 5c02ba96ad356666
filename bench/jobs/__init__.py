"""The workloads.  Each is a :class:`qunfs.bench.measure.job.Job`, and knows nothing of rounds, ratios or tables."""
