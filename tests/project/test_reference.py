"""The reference pages match the program's help, metrics and messages."""

import ast
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from qunfs.cli.command_tree import outline
from qunfs.cli.deploy import IMAGE
from tests.support.sources import python_files

pytestmark = pytest.mark.full


ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs/reference"


@pytest.fixture(scope="module")
def generated(tmp_path_factory):
    """Map from file name to text, for each page that scripts/build-reference writes."""
    directory = tmp_path_factory.mktemp("reference")
    subprocess.run([sys.executable, ROOT / "scripts/build-reference", directory], check=True)
    return {page.name: page.read_text() for page in directory.iterdir()}


@pytest.mark.quick
def test_the_generated_pages_are_current(generated):
    assert set(generated) == {"commands.md", "metrics.md"}
    stale = [name for name, text in generated.items() if (REFERENCE / name).read_text() != text]
    assert not stale, "run: .venv/bin/python scripts/build-reference"


@pytest.mark.quick
def test_each_command_has_its_description_an_example_and_its_own_options(generated):
    page = generated["commands.md"].replace("&lt;", "<").replace(r"\*", "*").replace("qunfs:VERSION", IMAGE)
    listed = re.findall(r"^\* `(.+?)`: (.*)", page.partition("## Shared options")[2].partition("\n#")[0], re.MULTILINE)
    shared = dict(listed)
    assert len(shared) == len(listed), "a name must stand for one description"
    for command in outline().walk():
        if command.path.startswith("qunfs bench ") and command.name not in ("compare", "postmark", "report"):
            assert f"| {command.name} | {command.summary} |" in page
            continue
        section = page.partition(f"# {command.path}\n")[2].partition("\n#")[0]
        assert command.path in section.partition("Example:\n\n```")[2].partition("```")[0], command.path
        parameters = [each for each in command.arguments + command.options if "--help" not in each.names]
        expected = command.text.replace("\b", "").splitlines() + [f"`{p.heading}`: {p.text}" for p in parameters]
        named = re.findall(r"`(.+?)`", section.partition("(#shared-options)")[2].partition("\n")[0])
        flowing = " ".join(section.split() + [f"`{heading}`: {shared[heading]}" for heading in named])
        assert [text for text in expected if " ".join(text.split()) not in flowing] == [], command.path


def test_the_installed_manual_has_each_page_and_plot_but_no_results(tmp_path):
    subprocess.run([sys.executable, ROOT / "scripts/build-share", tmp_path], check=True)
    manual = tmp_path / "doc/qunfs"
    installed = {path.relative_to(manual) for path in manual.rglob("*.*")}
    pages = [*ROOT.glob("docs/**/*.md"), *ROOT.glob("docs/figures/*.svg"), ROOT / "CHANGELOG.md"]
    assert installed >= {page.relative_to(ROOT) for page in pages}
    assert {path.suffix for path in installed} == {".md", ".svg"}


@cache
def sources():
    return [path.read_text() for path in python_files()]


@cache
def strings(source):
    """Return a module's constants as text, one to a line, without its docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    remarks = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return "\n".join(str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in remarks)


def is_said(message):
    """Return whether some module has all parts of a message.  For speed, parse only those with all its words."""
    likely = (source for source in sources() if all(word in source for word in re.findall(r"\w+", message)))
    return any(all(part in strings(source) for part in message.split("…")) for source in likely)


@pytest.mark.quick
def test_the_program_has_each_message_of_the_troubleshooting_page():
    first_cells = re.findall(r"^\| (.*?) \|", (REFERENCE / "troubleshooting.md").read_text(), re.MULTILINE)
    messages = re.findall(r"`(.+?)`", " ".join(first_cells))
    assert messages
    assert [message for message in messages if not is_said(message)] == []


def test_a_docstring_is_no_message():
    assert strings('"""Why."""\nprint(f"no {thing} " "here")').split("\n") == ["no ", " here"]
