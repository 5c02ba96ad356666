"""``qunfs trace``: show the queries and updates that a program causes in a mount."""

import sys
from pathlib import Path
from typing import Annotated

import typer


def trace(
    path: Annotated[Path, typer.Argument(parser=Path, metavar="PATH", help="A mount point, or any path in the mount.")],
    command: Annotated[list[str], typer.Argument(metavar="-- COMMAND...", help="The program and its arguments.")],
    summary: Annotated[bool, typer.Option("-c", "--summary", help="Print only the totals.")] = False,
    everyone: Annotated[bool, typer.Option("--all", help="Show the operations of other programs too.")] = False,
    output: Annotated[
        Path | None, typer.Option("-o", "--output", metavar="FILE", help="Write to FILE instead of standard error.")
    ] = None,
) -> None:
    """Show a program's operations, and where its time goes.

    This runs the command, prints each query and update that the mount makes for it and its children, and then prints
    totals.  Requests that a cache serves cause no operation.  The totals divide the program's time on the mount by kind
    of request and by cause, and end with what may help.  Run it as the user who mounted the file system.

    \b
    Example:
      qunfs trace m -- mkdir m/letters
      qunfs trace m -c -- git -C m/project status

    Exit codes: 0 or whatever else the command ends with; 1 could not trace (one line says why), 2 wrong usage, 126 the
    command cannot be run, 127 it is not found.
    """
    from qunfs.admin.mounts import mount_of
    from qunfs.cli.trace_view import run

    mount, _ = mount_of(path, "see: findmnt -t fuse.qunfs")
    sys.exit(run(mount, command, output, everyone=everyone, only_totals=summary))
