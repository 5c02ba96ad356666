"""The Python names that the manual promises, with their parameters."""

import re
from importlib import import_module
from pkgutil import resolve_name

from tests.compat.promise import signatures

EXPORTING = ("qunfs", "qunfs.cluster")
"""The modules whose ``__all__`` is promised."""
WHOLE = ("qunfs.nfs.types", "qunfs.registers.variants")
"""The modules in which every public class and function is promised."""
NOT_CONSTRUCTED = ("qunfs:Client", "qunfs:Registers")
"""Programs get these from ``connect`` and ``open_registers``."""
NFS = "qunfs:Client.nfs"
PROCEDURES = (
    *("null", "getattr", "setattr", "lookup", "access", "readlink", "create", "mkdir", "symlink", "mknod", "remove"),
    *("rmdir", "rename", "link", "readdir", "readdirplus", "fsstat", "fsinfo", "pathconf"),
    *("getxattr", "setxattr", "listxattr", "removexattr"),
)


def described():
    """Return a line for each name that these modules offer, and for each of its public members."""
    names = [f"{module}:{name}" for module in EXPORTING for name in import_module(module).__all__]
    names += [f"{module}:{name}" for module in WHOLE for name in _own(module)]
    lines = {}
    for name in sorted([*names, "qunfs:__version__"]):
        lines |= signatures.describe(name, resolve_name(name))
    service = signatures.describe(NFS, resolve_name("qunfs.nfs.service:MetadataService"))
    return lines | {name: line for name, line in service.items() if name.rpartition(".")[2] in PROCEDURES}


def promised(page):
    """Return the lines of :func:`described`, without the methods and attributes that the API's page does not show."""
    shown = set(re.findall(r"[.`](\w+)", page))
    lines = described() | dict.fromkeys(NOT_CONSTRUCTED, "value")
    return {name: line for name, line in lines.items() if _is_promised(name, shown)}


def _is_promised(name, shown):
    owner, _, member = name.rpartition(".")
    if ":" not in owner or owner == NFS or owner.startswith(WHOLE):
        return True
    cls = resolve_name(owner)
    fields = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "_fields", ())
    return member in fields or member in shown


def _own(module):
    found = vars(import_module(module)).items()
    return [name for name, each in found if name[0] != "_" and getattr(each, "__module__", "") == module]
