"""An open file has one owner."""

import ast
from dataclasses import fields
from pathlib import Path

import pytest

from qunfs.client.vfs.open_file import OpenFile

SOURCE = Path(__file__).parents[3] / "qunfs"
FIELDS = {field.name for field in fields(OpenFile)}


def assignments(path):
    """Return the lines that set a field of something called ``file``."""
    nodes = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute)]
    stores = [node for node in nodes if isinstance(node.ctx, ast.Store) and node.attr in FIELDS]
    return [f"{path.name}:{node.lineno}" for node in stores if ast.unparse(node.value).endswith("file")]


@pytest.mark.full
def test_nobody_else_assigns_its_fields():
    paths = [path for part in ("client/vfs", "fuse_client", "nfsd") for path in (SOURCE / part).rglob("*.py")]
    assert [line for path in paths for line in assignments(path)] == []


def test_an_assignment_would_be_found(tmp_path):
    (tmp_path / "a.py").write_text("handle.file.dirty, x = False, 1\nfile.changes += 1\n")
    assert len(assignments(tmp_path / "a.py")) == 2
