"""The reference pages say what the program says."""

import ast
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[1]
REFERENCE = ROOT / "docs/reference"


def test_the_generated_pages_are_current(tmp_path):
    subprocess.run([sys.executable, ROOT / "scripts/build-reference", tmp_path], check=True)
    made = {page.name: page.read_text() for page in tmp_path.iterdir()}
    assert set(made) == {"commands.md", "metrics.md"}
    stale = [name for name, text in made.items() if (REFERENCE / name).read_text() != text]
    assert not stale, "run: .venv/bin/python scripts/build-reference"


@cache
def sources():
    return [path.read_text() for path in (ROOT / "qunfs").rglob("*.py")]


@cache
def strings(source):
    """Those that a module computes with, which its comments and docstrings are not."""
    nodes = list(ast.walk(ast.parse(source)))
    remarks = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return "\n".join(str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in remarks)


def is_said(message):
    """Whether one module has all its parts.  Parsing only the likely ones keeps this quick."""
    likely = (source for source in sources() if all(word in source for word in re.findall(r"\w+", message)))
    return any(all(part in strings(source) for part in message.split("…")) for source in likely)


def test_the_program_has_each_message_of_the_troubleshooting_page():
    first_cells = re.findall(r"^\| (.*?) \|", (REFERENCE / "troubleshooting.md").read_text(), re.MULTILINE)
    messages = re.findall(r"`(.+?)`", " ".join(first_cells))
    assert messages
    assert [message for message in messages if not is_said(message)] == []


def test_a_docstring_is_no_message():
    assert strings('"""Why."""\nprint(f"no {thing} " "here")').split("\n") == ["no ", " here"]
