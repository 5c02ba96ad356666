"""A program that prints what it has got from its start, for the tests of ``fork_server.py``."""

import json
import os
import random
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import trio

from qunfs import native


def _descriptors() -> dict[str, str]:
    found = {}
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # One was the listing's own.
            if os.get_inheritable(int(number)):
                found[number] = os.readlink(f"/proc/self/fd/{number}").partition(":")[0]
    return found


def _description() -> dict[str, object]:
    status = Path("/proc/self/status").read_text().splitlines()
    streams = (sys.stdin, sys.stdout, sys.stderr)
    return {
        "is_forked": "tests.support.fork_server" in sys.modules,
        "is_compiled": native.active(),
        "parent": os.getppid(),
        "leads": [os.getsid(0) == os.getpid(), os.getpgrp() == os.getpid()],
        "scheduling": [os.nice(0), os.sched_getscheduler(0)],
        "knows_its_thread": threading.main_thread().native_id == os.getpid(),
        "arguments": [sys.argv, sys.orig_argv],
        "path": sys.path,
        "environment": dict(os.environ),
        "directory": os.getcwd(),
        "descriptors": _descriptors(),
        "streams": [[repr(one), one.errors, one.line_buffering, one.seekable()] for one in streams],
        "status": [line for line in status if line.startswith(("Umask", "SigBlk", "SigIgn", "SigCgt"))],
        "proc": [os.fsdecode(Path("/proc/self", name).read_bytes()) for name in ("cmdline", "environ", "limits")],
    }


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--end", "raise"]:
            raise RuntimeError
        case ["--end", "kill"]:
            signal.raise_signal(signal.SIGTERM)
        case ["--end", code]:
            sys.exit(int(code) if code.isdecimal() else code)
        case ["--nested"]:
            os.nice(1)
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
            subprocess.run(sys.orig_argv[:-1], check=True)
        case ["--chance"]:
            print(hash("text"), random.random(), trio._core._run._r.random())
        case _:
            print(json.dumps(_description()))
