"""Deterministic Q/U objects: counters, and the directories, attributes and topology that make a namespace."""

from qunfs.objects import (
    attributes,
    checking,
    contents,
    counter,
    directory,
    lease,
    loading,
    locks,
    naming,
    notes,
    outdated,
    receipts,
    rename,
    topology,
    xattr,
)
from qunfs.objects.registry import REGISTRY

__all__ = [
    "REGISTRY",
    "attributes",
    "checking",
    "contents",
    "counter",
    "directory",
    "lease",
    "loading",
    "locks",
    "naming",
    "notes",
    "outdated",
    "receipts",
    "rename",
    "topology",
    "xattr",
]
