"""Deterministic Q/U objects: counters, and the directories, attributes and topology that make a namespace."""

from qunfs.compat.old_names import attributes_of
from qunfs.objects import (
    attributes,
    checking,
    contents,
    counter,
    directory,
    lease,
    loading,
    locks,
    moving,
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

__getattr__ = attributes_of(__name__)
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
    "moving",
    "naming",
    "notes",
    "outdated",
    "receipts",
    "rename",
    "revocations",
    "topology",
    "xattr",
]
