"""/metrics for Prometheus (docs/monitoring.md).  Only a process that is asked for it imports any of this."""
