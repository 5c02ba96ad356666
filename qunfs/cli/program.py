"""The commands of ``qunfs`` and the parser of its command line."""

import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Annotated, Final

import typer

import qunfs

GROUPS: Final = ("client", "server", "contents", "snapshot", "bench")
"""Modules with several commands, which their ``app`` has."""
COMMANDS: Final = (
    *("init", "up", "down", "reload", "serve", "mount", "umount", "nfs", "status", "top", "inspect", "trace"),
    *("locks", "rebuild", "fsck", "compact", "dump", "load", "handover", "upkeep", "bundle", "deploy", "demo"),
    *("upgrade", "resize", "completion"),
    *GROUPS,
)
"""Each is a module of this package; if it is no group, the command is a function of the same name in it."""


def _version(wanted: bool) -> None:
    if wanted:
        from qunfs.cli.formats import formats

        # in one piece, for a reader that goes away after the first line
        lines = [f"qunfs {qunfs.__version__}", *(f"{what} format: {mark}" for what, mark in formats().items())]
        sys.stdout.write("\n".join(lines) + "\n")
        raise typer.Exit


def top(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print version and formats, and exit.")
    ] = False,
) -> None:
    """A Byzantine-fault-tolerant file system: replicas keep the names, and the contents if you like.

    \b
    Example:
      qunfs init c -b 1 && qunfs up c && mkdir m && qunfs mount c m
      qunfs umount m && qunfs down c

    Exit codes: 0 done, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """


def program(words: Sequence[str]) -> typer.Typer:
    """Return the parser for a command line.

    It has only the command that the line begins with, or all if the line names none.
    """
    app = typer.Typer(
        name="qunfs",
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    )
    app.callback()(top)
    for name in words[:1] if words[:1] and words[0] in COMMANDS else COMMANDS:
        module = import_module(f"qunfs.cli.{name}")
        if name in GROUPS:
            app.add_typer(module.app, name=name)
        else:
            app.command(no_args_is_help=False)(getattr(module, name))
    return app
