"""This machine: the processes and mounts of a cluster on it, their logs and their signals."""
