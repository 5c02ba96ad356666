"""The help texts, on a terminal with 80 columns."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from typer.testing import CliRunner

from qunfs.cli import mount_helper, umount_helper
from qunfs.cli.command_tree import outline
from qunfs.cli.program import COMMANDS, GROUPS, program
from qunfs.cluster.times import TIME_KEYS
from qunfs.daemons.mount_options import OPTION_TYPES

ROOT = Path(__file__).parents[2]


def shown(*words: str, code: int = 0) -> str:
    result = CliRunner().invoke(program(words), words, terminal_width=78)
    assert result.exit_code == code, result.output
    return result.output


@pytest.mark.parametrize("words", [(), *((group,) for group in GROUPS)])
def test_a_group_without_a_command_shows_its_help(words: tuple[str, ...]) -> None:
    assert shown(*words, code=2) == shown(*words, "--help")


def test_each_command_has_one_line_under_a_task() -> None:
    sections = [each.splitlines() for each in shown("--help").partition("Options:")[2].split("\n\n")[1:]]
    tasks = {heading: [line.split()[0] for line in lines] for heading, *lines in sections}
    assert tasks["Use the file system:"] == ["mount", "umount", "nfs"]
    assert sorted(name for names in tasks.values() for name in names) == sorted(set(COMMANDS))


def test_no_summary_is_cut_off() -> None:
    for group in (each for each in outline().walk() if each.commands):
        text = " ".join(shown(*group.path.split()[1:], "--help").split())
        for command in group.commands:
            assert f" {command.name} {command.summary}." in text


def test_help_shows_choices_but_no_python_types() -> None:
    commands = [*outline().walk(), outline(mount_helper.app), outline(umount_helper.app)]
    headings = {each.heading for command in commands for each in command.arguments + command.options}
    assert [heading for heading in headings if re.search(r"<[^|]*>|list\[", heading)] == []
    assert "SHELL <bash|zsh|fish>" in headings


def test_the_example_is_the_readmes() -> None:
    readme = re.findall(r"```sh\n(qunfs init .*?)```", (ROOT / "README.md").read_text("utf-8"), re.DOTALL)[0]
    example = shown("--help").partition("Example:\n")[2].partition("\n\n")[0]
    assert example.split() == re.sub("#.*", "", readme).split()


@pytest.mark.full
@pytest.mark.parametrize("command", ["", "mount", "help", "snapshot restore", "bench compare", *GROUPS])
def test_the_help_command_prints_the_same_as_the_option(command: str) -> None:
    assert shown("help", *command.split()).split() == shown(*command.split(), "--help").split()


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("statsu", "Did you mean 'status'"),
        ("snapshot restor", "Did you mean 'restore'"),
        ("down c", "'qunfs down' has no subcommands"),
    ],
)
def test_help_for_an_unknown_command_is_a_usage_error(command: str, error: str) -> None:
    assert error in shown("help", *command.split(), code=2)


def test_each_mount_option_has_one_line() -> None:
    lines = shown("mount", "--help").partition("Mount options for -o")[2].partition("\n\n")[0].splitlines()[1:]
    assert sorted(line.split()[0].partition("=")[0] for line in lines) == sorted(OPTION_TYPES)
    assert max(map(len, lines)) <= 80


def test_init_lists_every_time() -> None:
    assert set(TIME_KEYS) <= set(re.findall(r"\w+", shown("init", "--help")))


@pytest.mark.full
def test_the_ln_line_follows_a_link_to_qunfs(tmp_path: Path) -> None:
    (line,) = re.findall(r"sudo (ln .*) /sbin/", (ROOT / "docs/guides/mounting.md").read_text("utf-8"))
    assert line in outline(mount_helper.app).text
    for folder in ("my venv", "bin", "sbin"):
        (tmp_path / folder).mkdir()
    for name in ("qunfs", "mount.qunfs"):
        (tmp_path / "my venv" / name).touch(0o755)
    (tmp_path / "bin/qunfs").symlink_to("../my venv/qunfs")
    subprocess.run(["sh", "-c", f"{line} sbin/"], cwd=tmp_path, env={"PATH": f"bin:{os.defpath}"}, check=True)
    assert (tmp_path / "sbin/mount.qunfs").samefile(tmp_path / "my venv/mount.qunfs")
