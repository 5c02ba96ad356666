"""The pages as groff shows them, and the Tab key in real shells."""

import os
import pty
import re
import select
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Annotated

import pytest
import typer

from qunfs.cli import completion, man_pages
from qunfs.cli.command_tree import CommandHelp, outline
from qunfs.cli.program import program
from tests.system.packaging.environments import run

pytestmark = pytest.mark.full


AWKWARD = """.so it's "$(touch ran)" `touch ran` [a]: \\fB 5 µs ~ \\"""
TYPED = {
    "dem": "demo",
    "bench postm": "bench postmark",
    "bench counter --oper": "bench counter --operation",
    "up c --durability a": "up c --durability async",
    "up c --durability=s": "up c --durability=sync",
    "mount bench --foreg": "mount bench --foreground",
    "mount --report-": "mount --report-",  # hidden
    "load c some": "load c some-file",
    "bench counter --json some": "bench counter --json some-file",
    "completion z": "completion zsh",
    "help snap": "help snapshot",
    "newc": "newcomer",
    "newcomer --no-o": "newcomer --no-odd",
}


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"needs {program}")


@pytest.fixture(scope="module")
def top() -> CommandHelp:
    """With a command that the generators have never heard of."""
    app = program([])

    @app.command(help=AWKWARD)
    def newcomer(odd: Annotated[bool, typer.Option(help=AWKWARD)] = False) -> None: ...

    return outline(app)


@pytest.fixture
def share(top: CommandHelp, tmp_path: Path) -> Path:
    for name, text in (man_pages.files(top) | completion.files(top) | {"work/some-file": ""}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, "utf-8")
    return tmp_path


@needs("groff")
def test_every_command_has_a_page_that_says_what_its_help_says(top: CommandHelp, share: Path) -> None:
    for command in top.walk():
        page = share / f"man/man1/{command.path.replace(' ', '-')}.1"
        shown = " ".join(run("groff", "-man", "-Tutf8", "-ww", "-P-cbu", "-rLL=2000n", page).split())
        assert "troff:" not in shown
        texts = re.split("\n\n|\b|Example:|Exit codes:", command.text)
        texts += [f"{each.heading} {each.text}" for each in command.arguments + command.options]
        assert [text for text in texts if " ".join(text.split()) not in shown] == []


def answers_to(shell: str, lines: list[str], home: Path) -> list[str]:
    """Type lines on a terminal, each at its prompt: what the shell showed after each."""
    ours, theirs = pty.openpty()
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "LANG": "C.UTF-8", "TERM": "vt100", "PS1": "ready>"}
    child = subprocess.Popen(
        shell.split(), stdin=theirs, stdout=theirs, stderr=theirs, cwd=home, env=environment, start_new_session=True
    )
    os.close(theirs)

    def read_until(pattern: bytes) -> str:
        shown = b""
        while not re.search(pattern, shown, re.DOTALL):
            assert select.select([ours], [], [], 120)[0], shown
            shown += os.read(ours, 4096)
        return shown.decode()

    def answer(line: str) -> str:
        os.write(ours, f"{line}; echo end$?\n".encode())
        return read_until(rb"end\d.*ready>")

    try:
        read_until(b"ready>")
        return [answer(line) for line in lines]
    finally:
        child.kill()
        child.wait()
        os.close(ours)


COMPINIT = "autoload compinit; compinit -uD"


@pytest.mark.parametrize(
    ("shell", "start"),
    [
        ("bash --norc", "source ../bash-completion/completions/qunfs"),
        pytest.param("zsh -f", f"fpath=($PWD/../zsh/site-functions $fpath); {COMPINIT}", marks=needs("zsh")),
        pytest.param("zsh -f", f"{COMPINIT}; source ../zsh/site-functions/_qunfs", marks=needs("zsh")),
    ],
    ids=["bash", "zsh", "zsh sourced"],
)
def test_the_tab_key_completes(shell: str, start: str, share: Path) -> None:
    lines = [start, 'qunfs() { echo "<<$*>>"; }', *(f"qunfs {typed}\t " for typed in TYPED)]
    shown = "".join(answers_to(shell, lines, share / "work")[2:])
    assert re.findall("<<(.*?)=?>>", shown) == list(TYPED.values())
    assert not (share / "work/ran").exists()


@needs("fish")
def test_fish_finds_its_script_and_completes(share: Path) -> None:
    script = "function qunfs; end; for typed in $argv; echo (complete -C qunfs\\ $typed)[1]; end"
    said = run("fish", "-c", script, *TYPED, cwd=share / "work", HOME=str(share), XDG_DATA_DIRS=str(share))
    offered = [line.partition("\t")[0] for line in said.splitlines()]
    assert offered == ["" if typed == whole else whole.split()[-1] for typed, whole in TYPED.items()]
    assert f"newcomer\t{AWKWARD}\n" in said


def test_the_commands_load_without_what_a_wheel_is_built_without() -> None:
    loading = "import sys; from qunfs.cli.command_tree import outline; outline(); print(*sys.modules)"
    assert set(run(sys.executable, "-c", loading).split()) & {"typer", "pyfuse3", "matplotlib"} == {"typer"}
