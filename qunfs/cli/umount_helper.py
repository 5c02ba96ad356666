"""``umount.fuse.qunfs``: a helper that makes umount(8), and so systemd, wait for a mount to send its last changes."""

import os
import subprocess
from pathlib import Path
from typing import Annotated, Final

import typer

from qunfs.admin.mounts import await_sent, folder_of, unmount_warning
from qunfs.cli.mount_helper import run_helper
from qunfs.cli.output import print_message
from qunfs.cli.program import PlainHelpCommand
from qunfs.host import mounts, processes

NAME: Final = "umount.fuse.qunfs"
_EXIT_TIMEOUT_S: Final = 20.0
"""Time to wait for the mount's daemon to exit.  It is longer than the daemon keeps trying to send updates.

A daemon that still runs after that is serving another mount namespace.
"""

app: Final = typer.Typer(add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False)


@app.command(cls=PlainHelpCommand, context_settings={"ignore_unknown_options": True, "max_content_width": 100})
def helper(
    mountpoint: Annotated[Path, typer.Argument(parser=Path, metavar="MOUNTPOINT", help="Where qunfs is mounted.")],
    flags: Annotated[list[str] | None, typer.Argument(metavar="[FLAGS]", help="Those of umount(8).")] = None,
) -> None:
    """Unmount qunfs for umount(8).

    umount(8) runs this program if it is linked into /sbin, as mount.qunfs(8) shows.  Without -l it waits up to 20
    seconds for the mount to send its last changes, and warns if any remain unsent.

    \b
    Example:
      umount /mnt/q

    Exit codes: 0 unmounted, 1 wrong usage, 32 not unmounted (one line says why).
    """
    flags = flags or []
    place = mounts.mountpoint_named(mountpoint)
    pids = mounts.daemons_of(place.path)
    with folder_of(place.path) as folder:
        with mounts.other_points(place.mounted_here) as others:
            _detach(place.path, flags)
        if "-l" in flags:
            return
        if not (others and pids):
            _await_exit(pids, folder)
        elif folder is not None:  # The process stays for the other mount points.
            _warn(await_sent(folder, _EXIT_TIMEOUT_S))


def _await_exit(pids: list[int], folder: Path | None) -> None:
    if pids := processes.wait_gone(pids, mounts.UNMOUNT_STEP_SECONDS):
        print_message(f"{NAME}: waiting for process {pids[0]} to send its last changes")
    if processes.wait_gone(pids, _EXIT_TIMEOUT_S):
        print_message(f"{NAME}: process {pids[0]} keeps running; a container may still have the mount")
    elif folder is not None:
        _warn(unmount_warning(folder))


def _warn(warning: str | None) -> None:
    if warning:
        print_message(f"{NAME}: {warning}")


def _detach(mountpoint: Path, flags: list[str]) -> None:
    """Detach the mount.  As root, call umount(8) without helpers, since it knows all flags and has its own table."""
    command = ["umount", "--internal-only", "--no-canonicalize", *flags, str(mountpoint)]
    if os.geteuid() != 0:
        mounts.detach(mountpoint, lazy="-l" in flags)
    elif code := subprocess.call(command):
        raise typer.Exit(code)


def main() -> None:
    """Run the command line."""
    run_helper(app, NAME)
