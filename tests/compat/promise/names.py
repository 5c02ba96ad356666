"""Which names a release defines, and which of them are promised with their parameters."""

import ast
import inspect
import re
from importlib import import_module
from pkgutil import resolve_name

from tests.compat.promise import signatures

PACKAGES = ("qunfs", "bench", "server", "fuse_client")
ALSO = (
    "qunfs:__version__",
    "qunfs.net.driver:open_client",
    "qunfs.nfs.service:MetadataService",
    "qunfs.protocol.operation:Credentials",
)
"""Neither shown nor exported, but no program could work on the namespace without them, or without ``NFS_TYPES``."""
NFS_TYPES = "qunfs.nfs.types"


def defined(tree):
    """By module, the public names that it defines."""
    found = {}
    for file in sorted(file for package in PACKAGES for file in (tree / package).rglob("*.py")):
        if file.name == "__init__.py" or not file.name.startswith("_"):
            module = ".".join(file.relative_to(tree).with_suffix("").parts).removesuffix(".__init__")
            names = {name for statement in ast.parse(file.read_text()).body for name in _bound_by(statement)}
            if "__all__" in names and not is_package(module):
                names.update(import_module(module).__all__)
            found[module] = " ".join(sorted(name for name in names if name[0] != "_"))
    return found


def _bound_by(statement):
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [statement.name]
        case ast.Assign() | ast.AnnAssign(value=ast.expr()):
            return [
                node.id
                for target in getattr(statement, "targets", None) or [statement.target]
                for node in ast.walk(target)
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
            ]
    return []


def missing(by_module):
    for module, names in by_module.items():
        try:
            found = import_module(module)
        except ModuleNotFoundError:
            yield module
        else:
            yield from (f"{module}.{name}" for name in names.split() if not hasattr(found, name))


def calls(by_module):
    """Return, by module, the lines of its functions and classes, with all their members and parameters."""
    found = {}
    for module, names in by_module.items():
        lines = described(f"{module}:{name}" for name in names.split() if _is_code(module, name))
        found[module] = {name.partition(":")[2]: signatures.without_values(line) for name, line in lines.items()}
    return found


def _is_code(module, name):
    found = getattr(import_module(module), name)
    is_ours = str(getattr(found, "__module__", "")).startswith(PACKAGES)
    return is_ours and (inspect.isclass(found) or inspect.isroutine(found))


def exported(modules):
    return [f"{module}:{name}" for module in modules for name in vars(import_module(module)).get("__all__", ())]


def is_package(module):
    return hasattr(import_module(module), "__path__")


def needed():
    return [*ALSO, *(f"{NFS_TYPES}:{name}" for name in sorted(_own(NFS_TYPES)))]


def shown(pages):
    """What the examples import, what their pages call of the same modules, and what is called by its full name."""
    found = []
    for page in pages:
        for module, imported in re.findall(r"^from (qunfs[\w.]*) import (.+)", page, re.MULTILINE):
            called = _own(module).intersection(re.findall(r"`(\w+)\(", page))
            found += [f"{module}:{name}" for name in (*re.findall(r"\w+", imported), *called)]
        found += [":".join(each) for each in re.findall(r"\b(qunfs(?:\.\w+)*)\.(\w+)\(", page)]
    return found


def _own(module):
    found = vars(import_module(module)).items()
    return {name for name, each in found if name[0] != "_" and getattr(each, "__module__", "") == module}


def described(names):
    """The lines of each ``module:name`` that there is."""
    lines = {}
    for name in sorted(set(names)):
        try:
            thing = resolve_name(name)
        except AttributeError:
            try:
                thing = import_module(name.replace(":", "."))
            except ModuleNotFoundError:
                continue
        except ModuleNotFoundError:
            continue
        lines |= signatures.describe(name, thing)
    return lines


def described_again(lines):
    return described(name for name in lines if re.fullmatch(r"[\w.]+:\w+", name))
