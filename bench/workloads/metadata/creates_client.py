"""A client process that creates empty files in one directory.

It is started as ``python -m qunfs.bench.workloads.metadata.creates_client DIR``, and gets its task from the parent.
"""

import itertools
import os
import secrets
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.metered_service import require_ok
from qunfs.client.driver.client import open_client
from qunfs.cluster import load as load_cluster
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials


@dataclass(frozen=True, slots=True)
class CreatesClientParameters:
    """The parameters of one client process."""

    directory: str
    """Path of a directory on a mount.  If ``cluster`` is set, the name of a directory to create in the root instead."""
    cluster: str = ""
    loops: int = 1


async def run(fields: dict[str, Any]) -> None:
    """Report readiness, and then create files during each run that the parent process schedules."""
    task = CreatesClientParameters(**fields)
    await (_at_the_service(task) if task.cluster else _through_a_mount(task))


async def _through_a_mount(task: CreatesClientParameters) -> None:
    prefix = f"{task.directory}/{os.getpid()}-"
    numbers = itertools.count()

    async def create() -> None:  # Blocking is harmless, because this process runs only one loop.
        try:
            os.close(os.open(f"{prefix}{next(numbers)}", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
        except OSError as error:
            raise LocalError(f"{error.filename}: {error.strerror}") from error

    await closed_loop.serve([create], dict, lambda: None)


async def _at_the_service(task: CreatesClientParameters) -> None:
    cluster = load_cluster(Path(task.cluster))
    who = Credentials(os.getuid(), os.getgid())
    numbers = itertools.count()
    async with open_client(cluster, cluster.clients[-1].name, REGISTRY) as core:
        service = MetadataService(core, cluster.n, secrets.randbits)
        home = await service.mkdir(who, ROOT, task.directory.encode(), sattr3(mode=0o755))
        require_ok(home.status, "MKDIR")

        async def create() -> None:
            reply = await service.create(who, home.obj, b"%d" % next(numbers), createmode3.GUARDED, sattr3(mode=0o644))
            require_ok(reply.status, "CREATE")

        await closed_loop.serve_through(core, [create] * task.loops)


if __name__ == "__main__":
    sys.exit(closed_loop.main(run))
