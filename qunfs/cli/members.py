"""What the commands that change cluster.toml say while the change is spread."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.base.words import named
from qunfs.cli.output import Status, say
from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

NOTICED_SECONDS: Final = 1.5
"""Within this time clients notice that the file has changed.  Mounts also say so."""
RECONNECT_SECONDS: Final = 0.5
"""A client whose connection a replica has ended gets so long to reconnect, before the next replica ends its own."""


def directory_and(first: str, second: str | None) -> tuple[Path, str]:
    """``DIR NAME``, or ``NAME`` alone in the cluster's directory."""
    from qunfs.cli.cluster_directory import refuse_mount

    directory, name = (Path("."), first) if second is None else (Path(first), second)
    refuse_mount(directory)
    return directory, name


def tell_others(loaded: "Cluster", running: Sequence[int], last: int | None = None) -> None:
    """Say who else has to get the file: nobody knows here whether a replica that does not run here runs elsewhere."""
    others = [one for one in range(loaded.n) if one not in running and one != last]
    if others:
        say(
            f"{named('replica', others)} do{'es' if len(others) == 1 else ''} not run on this machine: where they do, "
            f"bring {loaded.directory / 'cluster.toml'} there, then: qunfs reload"
        )


def take_over(loaded: "Cluster", pause_s: float = 0.0) -> list[int]:
    """Have the replicas that run on this machine reload the file, and return their numbers.  Raises LocalError."""
    from qunfs.admin import members

    with Status() as status:
        running = members.reload_replicas(loaded, pause_s, status.show_on_terminal)
    if running:
        use = "uses" if len(running) == 1 else "use"
        say(f"{named('replica', sorted(running))} of this machine {use} version {loaded.version}")
    return running


def await_clients(loaded: "Cluster", server: int | None = None, *, seconds_min: float = NOTICED_SECONDS) -> None:
    """Wait for the clients of this machine, and name the mounts that take too long."""
    from qunfs.admin import members

    for record in members.await_mounts(loaded, server, seconds_min):
        what = "uses an older cluster.toml" if record.file_version < loaded.version else f"has not reached {server}"
        say(f"{record.mountpoint} {what}; its log says why: {record.log}")
