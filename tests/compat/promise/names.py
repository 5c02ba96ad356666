"""The Python names that the manual promises, with their parameters."""

import ast
import inspect
import re
from importlib import import_module
from pkgutil import resolve_name

from tests.compat.promise import signatures

EXPORTING = ("qunfs", "qunfs.cluster")
"""The modules whose ``__all__`` is promised."""
WHOLE = ("qunfs.nfs.types", "qunfs.registers.variants")
"""The modules in which every public name is promised."""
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
    """Return the public names that a module defines, or exports as ``from x import y as y``."""
    names = []
    for node in ast.parse(inspect.getsource(import_module(module))).body:
        match node:
            case ast.FunctionDef(name=name) | ast.ClassDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
                names.append(name)
            case ast.ImportFrom(names=aliases):
                names += [alias.name for alias in aliases if alias.asname == alias.name]
    return [name for name in names if not name.startswith("_")]
