"""What the import contracts do not see: circles through a package's ``__init__``, and imports by old names."""

import ast
from graphlib import TopologicalSorter

import grimp
import pytest

from qunfs.compat.old_names import MOVED
from qunfs.native import ROOT

pytestmark = pytest.mark.full


PACKAGES = ("qunfs",)


def test_no_circle_of_imports_between_files():
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert set(TopologicalSorter(imports).static_order()) == graph.modules


def test_the_project_imports_none_of_the_thin_packages():
    graph = grimp.build_graph(*PACKAGES, include_external_packages=True, cache_dir=None)
    assert graph.modules & {"trio", "server", "bench", "fuse_client"} == {"trio"}


def test_the_project_imports_no_module_by_its_old_name():
    gone = {name for name in MOVED if not (ROOT / name.replace(".", "/")).is_dir()}
    for path in [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]:
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                assert gone.isdisjoint(each.name for each in node.names), path
            elif isinstance(node, ast.ImportFrom):
                assert gone.isdisjoint([node.module, *(f"{node.module}.{each.name}" for each in node.names)]), path
