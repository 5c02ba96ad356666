"""Generate a cluster's configuration files for service managers, containers and monitoring.

Each generator fills in templates from this package's subdirectories, and returns a :class:`.templates.Deployment`: the
files, and the operator's next steps.  Read ``templates.py`` first.

* ``host_files.py``: systemd and logrotate.
* ``containers.py``: Docker Compose and Kubernetes.
* ``prometheus.py``: Prometheus and Grafana.
"""
