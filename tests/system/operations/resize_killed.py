"""Run the command line, and send it SIGKILL after a durable step.

Usage: ``python -m tests.system.operations.resize_killed STEP WORDS...``
"""

import os
import signal
import sys
from functools import partial

import trio

from qunfs.admin import resize as command
from qunfs.admin.health.direct_queries import status_as
from qunfs.admin.resize import as_key
from qunfs.cli.main import main
from qunfs.cluster import resizing
from qunfs.maintenance.mirror.copy_progress import CopyProgress
from tests.support.programs import eventually


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def die_after(owner, name, *last_arguments):
    """End the process after a call of a function whose arguments end with those given."""
    real = getattr(owner, name)

    def call(*arguments, **options):
        result = real(*arguments, **options)
        if not last_arguments or arguments[-len(last_arguments) :] == last_arguments:
            die()
        return result

    setattr(owner, name, call)


def die_after_calling(key, count):
    """End the process when a key has reached ``count(cluster)`` servers, and no other."""
    real = command._connected

    class Dying:
        def __init__(self, cluster):
            self._cluster = as_key(cluster, key)

        async def __aenter__(self):
            for server in range(count(self._cluster)):
                await trio.to_thread.run_sync(eventually, partial(self._answers, server))
            die()

        async def __aexit__(self, *_):
            pass

        def _answers(self, server):
            return server not in status_as(self._cluster, self._cluster.client_tls(), [server]).silent()

    def connected(cluster, name, **options):
        return Dying(cluster) if name == key else real(cluster, name, **options)

    command._connected = connected


STEPS = {
    "first-file": lambda: die_after(resizing, "begin"),
    "notes": lambda: die_after(CopyProgress, "take_copied"),
    "sealing": lambda: die_after(command.ResizeRun, "_reach", "sealing"),
    "some-sealed": lambda: die_after_calling("seal", lambda old: old.t + 1),
    "all-sealed": lambda: die_after_calling("seal", lambda old: old.n),
    "decided": lambda: die_after(command.ResizeRun, "_reach", "decided"),
    "some-open": lambda: die_after_calling("open", lambda new: new.b + 1),
    "all-open": lambda: die_after_calling("open", lambda new: new.n),
    "last-file": lambda: die_after(resizing, "end"),
}
"""Some servers are just enough to take the old quorums from the clients, or to make them move to the new set."""

if __name__ == "__main__":
    STEPS[sys.argv.pop(1)]()
    main()
