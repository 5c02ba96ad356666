"""Helpers that run a cluster and interrupt its resize."""

import subprocess
import sys

from qunfs import cluster
from qunfs.native import ROOT
from tests.maintenance.resize import killed
from tests.support.clusters import ASYNC, up


def killed_when(step, *words):
    command = [sys.executable, "-m", killed.__name__, step, "resize", *map(str, words)]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True)
    assert ended.returncode == -9, ended.stderr


def running(directory, b=0, **more):
    return up(cluster.create(directory, b=b, **more).directory, *ASYNC)
