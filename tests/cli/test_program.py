"""No command drops the value of an option that was given twice."""

import pytest
import typer
from typer.testing import CliRunner

from qunfs.cli.program import Command, program


def test_every_command_checks_its_options() -> None:
    commands = [typer.main.get_command(program([]))]
    for command in commands:
        commands += getattr(command, "commands", {}).values()
    assert {isinstance(command, Command) for command in commands if not hasattr(command, "commands")} == {True}


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("--one a --one b", 2),
        ("--one=a -1b", 2),
        ("--flag --no-flag", 2),
        ("--one a --one a --flag --flag", 0),
        ("--many a --many b", 0),
        ("--one a -- --one b", 0),
    ],
)
def test_only_a_value_that_would_be_dropped_is_refused(line: str, code: int) -> None:
    app = typer.Typer()

    @app.command(cls=Command, context_settings={"allow_extra_args": True})
    def run(one: str = typer.Option("", "--one", "-1"), flag: bool = False, many: list[str] | None = None) -> None: ...

    assert CliRunner().invoke(app, line.split()).exit_code == code
