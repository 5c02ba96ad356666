"""Prometheus metrics, served over HTTP at /metrics.  See docs/guides/monitoring.md.

Read ``page.py`` first: it has the HTTP server, and ``Families``, which builds metrics with a common prefix and labels.
``replica.py``, ``client.py`` and ``upkeep.py`` define the metrics of each kind of process.  ``address.py`` parses the
``--metrics`` option.

A process imports this package only if metrics are enabled.
"""
