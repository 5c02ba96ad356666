"""``qunfs bench room``: a replica's disk use, memory use and longest stall when it holds many files.

Read :mod:`run` first: its ``FootprintBenchmark`` runs the measurement and reports the bytes per live file and per
removed file.  :mod:`files` has the workload, ``FileWorkload``, which creates and removes files directly through
MetadataService.  :mod:`upkeep` is the benchmark of ``--upkeep``.
"""
