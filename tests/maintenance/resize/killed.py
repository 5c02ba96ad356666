"""``python -m tests.maintenance.resize.killed STEP ARGUMENTS`` runs qunfs, and kills it at that step of a resize."""

import os
import signal
import sys

from qunfs.admin.resize import ResizeRun
from qunfs.cli.main import main
from qunfs.cluster import resizing
from qunfs.maintenance.resize.objects import ObjectMover


def _die(*_, **__):
    os.kill(os.getpid(), signal.SIGKILL)


async def _finish_and_die(self, sealed, finish=ObjectMover.finish):
    await finish(self, sealed)
    _die()


_STEPS = {
    "begun": (ResizeRun, "_move", _die),
    "sealed": (ObjectMover, "finish", _finish_and_die),
    "decided": (ResizeRun, "_open", _die),
    "open": (resizing, "end", _die),
    "switched": (ResizeRun, "_clean_up", _die),
}

if __name__ == "__main__":
    setattr(*_STEPS[sys.argv.pop(1)])
    main()
