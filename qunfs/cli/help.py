"""``qunfs help``: show the help of a command."""

from typing import Annotated

import typer
from typer.core import TyperGroup

from qunfs.cli.program import COMMANDS, program


def help(  # noqa: A001 (a command is named after its function)
    first: Annotated[
        str | None,
        typer.Argument(metavar="COMMAND", autocompletion=lambda: COMMANDS, help="Leave it out to list all commands."),
    ] = None,
    second: Annotated[str | None, typer.Argument(metavar="SUBCOMMAND", help="One of its subcommands.")] = None,
) -> None:
    """Show the help of a command.

    \b
    Example:
      qunfs help mount
      qunfs help snapshot restore

    Exit codes: 0 shown, 2 no such command.
    """
    names = [name for name in (first, second) if name is not None]
    command = typer.main.get_command(program(names))
    context = command.context_class(command, None, "qunfs", **command.context_settings)
    for name in names:
        if not isinstance(command, TyperGroup):
            context.fail(f"'{context.command_path}' has no subcommands.")
        _, found, _ = command.resolve_command(context, [name])
        assert found is not None  # An unknown name has already raised a usage error.
        command = found
        context = command.context_class(command, context, name, **command.context_settings)
    typer.echo(context.get_help())
