"""Deterministic Q/U objects: counters, and the directories, attributes and topology that make a namespace."""

from qunfs.objects import (
    annex,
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
    revocations,
    topology,
    xattr,
)
from qunfs.objects.registry import REGISTRY

__all__ = [
    "REGISTRY",
    "annex",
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
    "revocations",
    "topology",
    "xattr",
]
