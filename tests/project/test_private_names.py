"""An underscore means private: no source module imports another's private name, or a private module."""

import ast

import pytest

from tests.support.sources import python_files

pytestmark = pytest.mark.quick


def private_imports(source):
    """Return the dotted names in qunfs with a private part that the source imports."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = "qunfs" if node.level else node.module
            names += [f"{module}.{alias.name}" for alias in node.names]
    return [name for name in names if name.startswith("qunfs.") and any(map(is_private, name.split(".")))]


def is_private(name):
    return name.startswith("_") and not name.endswith("__")


@pytest.mark.parametrize("line", ["from qunfs.a import _b", "from qunfs._a import b", "import qunfs._a as a"])
def test_a_private_import_is_found(line):
    assert private_imports(f"def f():\n    {line}")


def test_the_source_imports_nothing_private():
    found = {str(path): private_imports(path.read_text()) for path in python_files()}
    assert found
    assert {path: names for path, names in found.items() if names} == {}
