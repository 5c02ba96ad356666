"""/metrics for Prometheus (docs/guides/monitoring.md).  Only a process that is asked for it imports any of this."""
