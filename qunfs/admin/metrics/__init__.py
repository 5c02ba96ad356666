"""Prometheus metrics, served over HTTP at /metrics.  See docs/guides/monitoring.md.

Read ``endpoint.py`` first: it has the HTTP server, and ``MetricFactory``, which builds metrics with common labels.
``replica.py``, ``client.py`` and ``upkeep.py`` define the metrics of each kind of process.  ``address.py`` parses the
``--metrics`` option.

Except for ``address.py``, a process imports these modules only if metrics are enabled.
"""
