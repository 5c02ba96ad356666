"""Helpers that know nothing of clusters: files, errors of the system, bounded tables, wording, the version."""
