"""Ask before a command destroys something."""

import os
import sys
from typing import Annotated, Final

import typer

from qunfs.cli.output import erase_progress, print_message
from qunfs.protocol.model.errors import LocalError

_LINE_MAX: Final = 4096

Yes = Annotated[bool, typer.Option("--yes", help="Go ahead without asking; a script needs this wherever it would ask.")]


class NotConfirmed(LocalError):
    """The user has not agreed to a loss, so the command has changed nothing."""


def confirm(loss: str, safe_way: str, yes: bool) -> None:
    """Return if the user agrees, by ``--yes`` or on a terminal, and otherwise raise NotConfirmed.

    ``loss`` says what would happen, as in "this deletes 3 snapshots".  ``safe_way`` says how to avoid it, as in "to
    only list them, add --dry-run".  Call this after the checks that could refuse the command, and before its first
    change.  It blocks, so a task must call it in a thread.
    """
    if yes:
        return
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise NotConfirmed(f"{loss}; {safe_way}; to go ahead anyway without a terminal, add --yes")
    erase_progress()
    print_message(f"{loss}; {safe_way}")
    print("Go ahead? [y/N] ", end="", file=sys.stderr, flush=True)
    # A thread that waits in sys.stdin holds its lock, which would abort Python's exit after Ctrl-C.
    answer = os.read(sys.stdin.fileno(), _LINE_MAX)
    if answer.strip().lower() not in (b"y", b"yes"):
        raise NotConfirmed("nothing was changed, since the answer was not y")
