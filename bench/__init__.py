"""Benchmarks, and the malevolent replicas they are run against."""

import qunfs  # noqa: F401 - it lets imports find the old names of modules
