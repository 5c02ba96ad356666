"""Print what ``qunfs dump`` has written, and how long its blocks are kept."""

from collections.abc import Sequence
from datetime import datetime

from qunfs.base.formatting import counted, timestamp_text
from qunfs.cli.output import print_message
from qunfs.cluster import Cluster
from qunfs.cluster.model import CONTENTS_KEY
from qunfs.maintenance.dump.lines import Protection
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.scan.namespace_database import printable
from qunfs.objects.fsck_methods import ASIDE


def print_counts(directories: int, files: int, names: int, own_objects: int, registers: int) -> None:
    """Print how much a dump holds."""
    parts = ["1 directory" if directories == 1 else f"{directories} directories"]
    parts += [counted(files, "other object"), counted(names, "name")]
    if own_objects:
        parts.append(f"{counted(own_objects, 'object')} of your own types")
    if registers:
        parts.append(counted(registers, "register"))
    print_message(", ".join(parts))


def print_written(written: DumpStats, is_stored: bool, advice: str = "; qunfs fsck says which") -> None:
    """Print a dump's counts and flaws.  ``is_stored`` is true if it was not read from running replicas."""
    print_counts(written.directories, written.files, written.names, written.own_objects, written.registers)
    if not (written.is_consistent or is_stored):
        print_message("the tree is complete, but not as it was at one moment: files kept changing during the dump")
    if written.set_aside:
        print_message(f"{counted(written.set_aside, 'object')} in /{ASIDE.decode()}: constantly moved, or orphaned")
    if written.torn_objects:
        objects = counted(written.torn_objects, "object")
        print_message(f"{objects} of your own types with keys from different times: dump again with a longer --still")
    if written.left_out or written.mended:
        done = f"{counted(written.left_out, 'name')} left out, {written.mended} counts and locations corrected"
        cause = "has faults"
        if not (written.is_consistent or is_stored):
            cause += ", or changed during the dump"
        print_message(f"the namespace {cause}: {done}{advice}")


def print_blocks(cluster: Cluster, client: str, written: DumpStats, failure: str) -> None:
    """Print until when a dump's blocks are kept, why not for longer, and which key they need."""
    if not written.has_blocks:
        return
    if written.protection is None:
        print_message(f"warning: nothing keeps this dump's blocks from gc once their files change: {failure}")
    else:
        print_message(kept_text(written.protection))
        if failure:
            print_message(f"warning: not all blocks are kept as asked: {failure}")
    print_message(f"the blocks are encrypted: back up {cluster.client_directory(client) / CONTENTS_KEY} too")


def registers_text(names: Sequence[bytes]) -> str:
    """Return the number of some registers, and the name of one."""
    return f"{counted(len(names), 'register')}, such as {printable(min(names))}"


def kept_text(protection: Protection) -> str:
    """Return a sentence that says until when a dump's blocks are kept."""
    until_ns = int(datetime.fromisoformat(protection.until).timestamp()) * 10**9
    return f"snapshot {protection.snapshot} keeps the dump's blocks until {timestamp_text(until_ns)}"
