"""``mount.qunfs``: the helper that mount(8) runs for ``-t qunfs`` and for /etc/fstab entries."""

import os
import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from qunfs.cli.cluster_directory import refuse_copy, refuse_mount
from qunfs.cli.main import plain_errors
from qunfs.cli.mount import WAIT_SECONDS, start
from qunfs.cli.output import print_line, print_message
from qunfs.cli.program import PlainHelpCommand
from qunfs.daemons.mount_options import OPTION_TYPES, as_words, parse_options, seconds_of, typed_options
from qunfs.daemons.mount_request import MountRequest, prepare
from qunfs.host import mounts, processes
from qunfs.protocol.model.errors import LocalError

NAME: Final = "mount.qunfs"
EXIT_USAGE: Final = 1
EXIT_NOT_MOUNTED: Final = 32
_PARSER_USAGE: Final = 2
"""Typer's exit code for wrong usage.  It must be translated, because for mount(8) 2 means a system error."""
_FLAGS: Final = ("client", "contents", "wait")
"""The ``-o`` options that correspond to flags of ``qunfs mount``."""

app: Final = typer.Typer(add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False)


@app.command(cls=PlainHelpCommand, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
def helper(
    directory: Annotated[Path, typer.Argument(parser=Path, metavar="DIR", help="The cluster's directory.")],
    mountpoint: Annotated[Path, typer.Argument(parser=Path, metavar="MOUNTPOINT", help="An empty directory.")],
    options: Annotated[list[str] | None, typer.Option("-o", metavar="OPTS", help="Comma-separated options.")] = None,
    sloppy: Annotated[bool, typer.Option("-s", help="Ignore unknown options.")] = False,
    fake: Annotated[bool, typer.Option("-f", help="Check the arguments, but do not mount.")] = False,
    verbose: Annotated[bool, typer.Option("-v", help="Print what is mounted, and where its log is.")] = False,
    _no_mtab: Annotated[bool, typer.Option("-n", help="Ignored: the kernel keeps the mount table.")] = False,
    _kind: Annotated[str | None, typer.Option("-t", metavar="TYPE", help="Ignored.")] = None,
) -> None:
    """Mount a qunfs cluster for mount(8) and fstab(5).

    mount(8) runs this program for the types qunfs and fuse.qunfs.  It looks in /sbin, so link it there once, together
    with umount.fuse.qunfs(8):

    \b
      sudo ln -sf "$(dirname "$(realpath "$(command -v qunfs)")")"/*mount.*qunfs /sbin/

    The generic options of mount(8) are accepted, and those of qunfs-mount(1).  These matter most:

    \b
      client=NAME    the client to mount as
      contents=PATH  the local directory for file contents
      wait=SECONDS   how long mounting waits for a quorum (30)
      subdir=PATH    mount only this directory of the tree
      snapshot=ID    show a snapshot
      ro             read-only
      soft           fail a request with EIO when it has waited too long
      timeo=N        how long that is, in tenths of a second (600)
      nonempty       mount over a directory that has files in it
      writeback      faster, but a crash loses the latest changes

    "async" does nothing here, because it is part of "defaults".  Mounts are always nosuid and nodev.  If an option
    has several values, the last one wins, so that the command line overrides /etc/fstab.

    \b
    Example:
      mount -t qunfs /srv/c /mnt/q -o ro,soft,timeo=100
      echo '/srv/c /mnt/q qunfs _netdev,nofail 0 0' >> /etc/fstab

    Exit codes: 0 mounted, 1 wrong usage, 32 not mounted (one line says why).
    """
    try:
        flags, given = _split_options(options or [], sloppy)
        wait = seconds_of("wait", flags["wait"], least=1) if "wait" in flags else WAIT_SECONDS
    except LocalError as error:
        print_message(f"{NAME}: {error}")
        raise typer.Exit(EXIT_USAGE) from error
    refuse_mount(directory)
    refuse_copy(directory)
    contents = Path(flags["contents"]) if "contents" in flags else None
    request = prepare(Path(os.path.realpath(directory)), mountpoint, flags.get("client"), contents, given, wait)
    if request.hides_files():
        raise LocalError(f"{request.mountpoint}: not empty; choose another place, or hide its files with -o nonempty")
    if verbose:
        print_line(f"{NAME}: {directory} on {request.mountpoint} as {request.client}; log: {request.log}")
    if not fake:
        _await_predecessor(request)
        is_netdev = "_netdev" in ",".join(options or []).split(",")
        start(request, keeps_group=True, table_option="_netdev" if is_netdev else "x-qunfs")


def _split_options(options: list[str], sloppy: bool) -> tuple[dict[str, str], list[str]]:
    """Split ``-o`` options into the flags and the mount options of ``qunfs mount``.  Raise LocalError if invalid."""
    given = parse_options(options, later_wins=True)
    if "remount" in given:
        raise LocalError("-o remount: a mount keeps its options; unmount it and mount it again")
    given.pop("async", None)  # It is part of fstab's "defaults", and is what a mount does anyway.
    flags: dict[str, str] = {name: given.pop(name) or "" for name in _FLAGS if name in given}
    for name, value in flags.items():
        if not value:
            raise LocalError(f"-o {name}: needs a value; write {name}=VALUE")
    if sloppy:
        given = {name: value for name, value in given.items() if name in OPTION_TYPES}
    typed_options(given, also=_FLAGS)
    return flags, [*as_words(given), "show_source"]  # "mount -a" recognises a mounted file system by its source.


def _await_predecessor(request: MountRequest) -> None:
    """Wait for the daemons of earlier, unmounted mounts that used the same local data directory.

    umount(8) may return before the daemon has released that directory.
    """
    ending = [
        record.pid
        for record in mounts.records(request.cluster)
        if record.contents == str(request.contents) and record.is_detached
    ]
    if ending := processes.wait_gone(ending, mounts.UNMOUNT_STEP_SECONDS):
        print_message(f"{NAME}: waiting for process {ending[0]} of an earlier mount to end")
        processes.wait_gone(ending, request.wait_seconds)


def main() -> None:
    """Run the command line."""
    run_helper(app, NAME)


def run_helper(program: typer.Typer, name: str) -> None:
    """Run a mount or umount helper, and exit with the codes that mount(8) and umount(8) use."""
    with plain_errors(name, EXIT_NOT_MOUNTED):
        try:
            program(prog_name=name)
        except SystemExit as end:
            sys.exit(EXIT_USAGE if end.code == _PARSER_USAGE else end.code)
