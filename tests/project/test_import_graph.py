"""What the import contracts do not see: circles through a package's ``__init__``."""

from graphlib import TopologicalSorter

import grimp
import pytest

pytestmark = pytest.mark.full


def test_no_circle_of_imports_between_files():
    graph = grimp.build_graph("qunfs", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert set(TopologicalSorter(imports).static_order()) == graph.modules
