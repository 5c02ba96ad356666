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
    assert set(generated) == {"commands.md", "bench-commands.md", "metrics.md"}
    stale = [name for name, text in generated.items() if (REFERENCE / name).read_text() != text]
    assert not stale, "run: .venv/bin/python scripts/build-reference"


def test_each_option_and_exit_code_is_in_its_section_or_in_the_shared_list(generated):
    """Of the benchmarks, only ``compare`` has a section.  The others' options are in their manual pages."""
    for command in outline().walk():
        is_benchmark = command.path.startswith("qunfs bench")
        page = generated["bench-commands.md" if is_benchmark else "commands.md"]
        page = page.replace("&lt;", "<").replace(r"\*", "*").replace("qunfs:VERSION", IMAGE)
        if is_benchmark and command.name != "compare":
            assert command.commands or f"| `{command.name}` | {command.summary} |" in page
            continue
        section = page.partition(f"`{command.path} {command.usage}`")[2].partition("\n#")[0]
        shared = page.partition("## Shared arguments")[2].partition("\n## qunfs")[0]
        named = "".join(re.findall(r"^\[Shared\].*", section, re.MULTILINE))
        for parameter in command.arguments + command.options:
            if "--help" not in parameter.names:
                heading = f"`{parameter.heading}`"
                item = f"* {heading}: {' '.join(parameter.text.split())}\n"
                assert item in (shared if heading in named else section), command.path
        codes = " ".join(command.text.partition("Exit codes:")[2].partition("\n\n")[0].split())
        assert codes.replace(" (one line says why)", "").replace(", 2 wrong usage", "") in section, command.path


@cache
def sources():
    return [path.read_text() for path in (ROOT / "qunfs").rglob("*.py")]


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
