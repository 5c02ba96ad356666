"""Threads and processes on two mounts that use one file without racing, and a model of what they must read."""
