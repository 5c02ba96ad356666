"""``qunfs dump``: write the file system's metadata to a single file."""

import os
import signal
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO, Final

import typer

from qunfs.base.formatting import counted
from qunfs.base.paths import creating, replacing, sync_directory
from qunfs.cli.options import ClientName, ClusterDirectory, Wait, duration_option
from qunfs.cli.output import say
from qunfs.cli.progress import finished, working

if TYPE_CHECKING:
    from qunfs.client.driver.client import QuClient
    from qunfs.maintenance.dump.writing import DumpStats
    from qunfs.nfs.service import MetadataService

EXIT_FAILED: Final = 1
EXIT_UNSOUND: Final = 4


def dump(
    directory: ClusterDirectory,
    file: Annotated[str, typer.Argument(metavar="[FILE]", help="The dump; - is standard output.")] = "-",
    still: Annotated[
        float,
        duration_option(
            min=0.0,
            metavar="SECONDS",
            help="How long to try for a point-in-time dump; see docs/guides/backup.md.",
        ),
    ] = 30.0,
    client: ClientName = None,
    wait: Wait = 30.0,
    snapshot: Annotated[
        str | None, typer.Option(metavar="ID", help="Dump this snapshot, which needs no replica.")
    ] = None,
    salvage: Annotated[
        bool, typer.Option("--salvage", help="Read the data of stopped servers, which need not be a quorum.")
    ] = False,
    data: Annotated[
        list[Path] | None,
        typer.Option(parser=Path, metavar="PATH", help="With --salvage: a copy of one more server's data; repeatable."),
    ] = None,
) -> None:
    """Write all metadata to a file, for qunfs load.

    The dump has names, attributes, links, extended attributes and the location of each file's contents, but not the
    contents themselves.  FILE appears only when it is complete.  Mounts can stay in use meanwhile.

    \b
    Example:
      qunfs dump c names.dump
      qunfs dump c | gzip > names.dump.gz
      qunfs dump c names.dump --salvage --data /mnt/disk3/data

    Exit codes: 0 written; 4 written, but something was left out, moved aside, corrected or is uncertain;
    1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.admin.contents import snapshot_client
    from qunfs.admin.session import run_as
    from qunfs.cli import snapshot_operations
    from qunfs.cluster import load
    from qunfs.cluster.credentials import superuser_of
    from qunfs.protocol.client.lease_exemptions import View

    if (salvage and snapshot is not None) or (data and not salvage):
        raise typer.BadParameter("--data needs --salvage, and --salvage excludes --snapshot")
    if salvage:
        raise typer.Exit(_salvage(directory, file, data or []))
    with working(EXIT_FAILED) as on_progress:
        cluster = load(directory)
        name = (
            superuser_of(cluster, client, changes=False).name if snapshot is None else snapshot_client(cluster, client)
        )
        with _output(file) as out:

            async def work(core: "QuClient", _: "MetadataService") -> "DumpStats":
                from qunfs.maintenance.dump.taking import Dump
                from qunfs.maintenance.scan.namespace_loss import require_no_loss
                from qunfs.maintenance.scan.object_lists import may_have_own_objects

                await require_no_loss(core)
                if await may_have_own_objects(core, cluster.quorums):
                    say("warning: a dump leaves out the objects of your own types")
                return await Dump(core, cluster.quorums, on_progress, still, cluster.key_fingerprint).write(out)

            if snapshot is None:
                written = finished(run_as(cluster, name, wait, on_progress, work, View.START))
            else:
                written = snapshot_operations.dump(cluster, name, wait, snapshot, out, on_progress)
    _print_summary(written, snapshot is not None)
    if written.left_out or written.mended or written.set_aside:
        raise typer.Exit(EXIT_UNSOUND)


def _salvage(directory: Path, file: str, copies: list[Path]) -> int:
    import sqlite3

    from qunfs.admin.salvage import salvage
    from qunfs.cluster import load
    from qunfs.protocol.model.errors import LocalError

    with working(EXIT_FAILED) as on_progress, ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))
        try:
            written, report = salvage(load(directory), copies, stack.enter_context(_output(file)), on_progress)
        except sqlite3.OperationalError as error:  # Its own message would seem to blame a server's disk.
            raise LocalError(f"a temporary file failed ({error}): free space, or set TMPDIR") from error
    for line in report:
        say(line)
    _print_summary(written, True, "")
    return EXIT_UNSOUND if not written.moment or written.left_out or written.mended or written.set_aside else 0


def _print_summary(written: "DumpStats", is_stored: bool, advice: str = "; qunfs fsck says which") -> None:
    from qunfs.objects.fsck_methods import ASIDE

    directories = "1 directory" if written.directories == 1 else f"{written.directories} directories"
    say(f"{directories}, {counted(written.files, 'other object')}, {counted(written.names, 'name')}")
    if not (written.moment or is_stored):
        say("the tree is complete, but not as it was at one moment: files kept changing during the dump")
    if written.set_aside:
        say(f"{counted(written.set_aside, 'object')} in /{ASIDE.decode()}: constantly moved, or orphaned")
    if written.left_out or written.mended:
        done = f"{counted(written.left_out, 'name')} left out, {written.mended} counts and locations corrected"
        cause = "has faults" if written.moment or is_stored else "has faults, or changed during the dump"
        say(f"the namespace {cause}: {done}{advice}")


@contextmanager
def _output(name: str) -> Iterator[BinaryIO]:
    """Open the dump's output.  A regular file is written under a temporary name, and renamed only on success."""
    if name == "-":
        # Use a separate file object.  After a broken pipe, flushing data left in sys.stdout would fail again at exit.
        with open(sys.stdout.fileno(), "wb", closefd=False) as file:
            yield file
        return
    path = Path(name).resolve()
    with suppress(FileNotFoundError):
        # Write directly to a pipe or a device.  For a directory, open() fails.
        if not stat.S_ISREG(path.stat().st_mode):
            with path.open("wb") as file:
                yield file
            return
    with replacing(path, os.urandom(4).hex()) as draft, creating(draft) as file:
        yield file
    sync_directory(path.parent)
