"""Run jobs on cells, which gives rows, and summarize rows.  Read :mod:`.job` first, and then :mod:`.scheduler`."""
