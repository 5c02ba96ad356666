"""Helpers that run a cluster and interrupt its resize."""

import subprocess
import sys

from qunfs import cluster
from tests.support.clusters import ASYNC, up

_KILLED = """
import os, sys
from qunfs.admin.resize import ResizeRun
from qunfs.cli.main import main
from qunfs.maintenance.resize.objects import ObjectMover
step = sys.argv.pop(1)
def die(*_):
    os.kill(os.getpid(), 9)
async def finish(self, sealed, finish=ObjectMover.finish):
    await finish(self, sealed)
    die()
owner, name, instead = {
    "begun": (ResizeRun, "_move", die),
    "sealed": (ObjectMover, "finish", finish),
    "decided": (ResizeRun, "_open", die),
    "open": (sys.modules["qunfs.cluster.resizing"], "end", lambda *_, **__: die()),
    "switched": (ResizeRun, "_clean_up", die),
}[step]
setattr(owner, name, instead)
main()
"""


def killed_when(step, *words):
    ended = subprocess.run([sys.executable, "-c", _KILLED, step, "resize", *map(str, words)], capture_output=True)
    assert ended.returncode == -9, ended.stderr


def running(directory, b=0, **more):
    return up(cluster.create(directory, b=b, **more).directory, *ASYNC)
