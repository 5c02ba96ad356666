"""Files for service managers, containers and monitoring, and what fills them in for a cluster."""
