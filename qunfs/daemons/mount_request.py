"""The parameters of a mount: validate them up front, and pass them to the mount process as a command line."""

import os
import re
import stat
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from qunfs.base.formatting import quoted
from qunfs.base.own_code import is_installed_below
from qunfs.base.paths import absolute, can_write_in
from qunfs.cluster import Cluster, load
from qunfs.daemons.mount_options import as_words, parse_options, typed_options
from qunfs.host import mounts, processes
from qunfs.host.fuse_checks import require_device
from qunfs.protocol.model.errors import LocalError


@dataclass(frozen=True, slots=True)
class MountRequest:
    """The parameters of a mount.  ``options`` maps each ``-o`` name to its unparsed value, or to None for a flag."""

    cluster: Cluster
    mountpoint: Path
    client: str
    contents: Path
    options: dict[str, str | None]
    wait_seconds: float

    @property
    def log(self) -> Path:
        """Path of the mount's log file, used when it runs in the background.

        If the cluster's directory is read-only, it is in the contents folder.
        """
        slug = re.sub(r"[^A-Za-z0-9]+", "-", str(self.mountpoint)).strip("-")[-100:]
        usual = processes.log_directory(self.cluster)
        return (usual if can_write_in(usual) else self.contents / "log") / f"mount-{slug}.log"

    def hides_files(self) -> bool:
        """Return whether mounting would hide files in the mount point, and ``nonempty`` was not given."""
        # Listing an autofs mount point would trigger it.
        if "nonempty" in self.options or mounts.filesystem_at(self.mountpoint) == "autofs":
            return False
        try:
            with os.scandir(self.mountpoint) as entries:
                return any(entries)
        except OSError:
            return False

    def arguments(self) -> list[str]:
        """Return the arguments that serve this mount in the foreground, independent of the current directory."""
        places = [str(self.cluster.directory), str(self.mountpoint)]
        flags = ["--client", self.client, "--contents", str(self.contents), "--wait", str(self.wait_seconds)]
        return ["mount", *places, *flags, "-o", ",".join(as_words(self.options)), "--foreground"]


def prepare(
    directory: Path,
    mountpoint: Path,
    client: str | None,
    contents: Path | None,
    options: Sequence[str],
    wait_seconds: float,
) -> MountRequest:
    """Validate a mount's parameters as far as possible without mounting, and return the request.  Raises LocalError."""
    cluster = load(os.path.realpath(absolute(directory)))  # The given path may lead through the mount point.
    name = cluster.client(client).name
    mountpoint = processes.followed(mountpoint)
    kind = mounts.filesystem_at(mountpoint)  # Check the mount table first, because stat fails on a dead mount.
    if kind is not None and kind.startswith("fuse"):
        raise LocalError(f"{mountpoint}: something is mounted there; first: {mounts.ending(mountpoint)}")
    _require_directory(mountpoint)
    if processes.followed(cluster.directory).is_relative_to(mountpoint):
        raise LocalError(f"{mountpoint}: the cluster's directory would be covered by the mount; choose another place")
    if is_installed_below(mountpoint):  # Its processes would import their code from the mount.
        raise LocalError(f"{mountpoint}: the installation of qunfs would be covered by the mount; choose another place")
    require_device()
    where = cluster.contents_directory(name) if contents is None else absolute(contents)
    if any(processes.followed(above).is_relative_to(mountpoint) for above in where.parents):
        where = Path(os.path.realpath(where))
    given = parse_options(options)
    typed_options(given)
    return MountRequest(cluster, mountpoint, name, where, given, wait_seconds)


def _require_directory(mountpoint: Path) -> None:
    try:
        status = mountpoint.stat()
    except (FileNotFoundError, NotADirectoryError) as error:
        raise LocalError(f"{mountpoint}: no such directory; make it with: mkdir -p {quoted(mountpoint)}") from error
    except OSError as error:  # The path is inside a dead mount, or this user lacks permission.
        raise LocalError(f"{mountpoint}: {error.strerror}; choose another place") from error
    if not stat.S_ISDIR(status.st_mode):
        raise LocalError(f"{mountpoint}: not a directory; choose another place or make one with: mkdir -p PATH")


def read_back(words: Sequence[str]) -> tuple[MountRequest, int] | None:
    """Parse and revalidate the output of :meth:`MountRequest.arguments`, followed by ``--report-to FD``.

    Return the request and the descriptor, or None for any other command line.  Raises LocalError like :func:`prepare`.
    """
    match words:
        case ["mount", directory, mountpoint, *flags, "-o", options, "--foreground", "--report-to", pipe]:
            _, client, _, contents, _, wait = flags
            request = prepare(Path(directory), Path(mountpoint), client, Path(contents), [options], float(wait))
            return request, int(pipe)
    return None
