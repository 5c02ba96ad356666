"""Run a qunfs command, and record which /proc files of other processes it opens or reads.

Usage: ``python watched_qunfs.py RECORD ARGUMENTS...``

Each line of RECORD is the reader and a file's name.  The reader is "worker" for any thread but the event loop's,
"write" for the handler of a WRITE that the file's thread still waits for, and otherwise "loop".

The mount's own notifier process does not count.  It never calls execve while it works, so its files are safe to read.
"""

import os
import re
import runpy
import sys
import threading

from qunfs.fuse_client.binding.handlers import Write
from qunfs.host.processes import children_of

_OF_PROCESS = re.compile(r"/proc/(\d+)/(?:task/\d+/)?(\w+)")
_record = os.open(sys.argv.pop(1), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
_seen = set()
_pread = os.pread
_readlink = os.readlink


def _reader(thread: int) -> str:
    if threading.current_thread() is not threading.main_thread():
        return "worker"
    frame = sys._getframe()
    while frame and not isinstance(frame.f_locals.get("request"), Write):
        frame = frame.f_back
    return "write" if frame and frame.f_locals["request"].thread == thread else "loop"


def _note(path: object) -> None:
    found = _OF_PROCESS.match(os.fsdecode(path) if isinstance(path, bytes) else str(path))
    if not found or int(found[1]) == os.getpid():
        return
    line = f"{_reader(int(found[1]))} {found[2]}\n"
    if line not in _seen and int(found[1]) not in children_of(os.getpid()):
        _seen.add(line)
        os.write(_record, line.encode())


def _noting_pread(fd: int, size: int, offset: int) -> bytes:
    _note(_readlink(f"/proc/self/fd/{fd}"))  # The mount keeps some files open.
    return _pread(fd, size, offset)


def _noting_readlink(path, **options):
    _note(path)
    return _readlink(path, **options)


os.pread = _noting_pread
os.readlink = _noting_readlink
sys.addaudithook(lambda event, arguments: event == "open" and _note(arguments[0]))
runpy.run_module("qunfs.cli.main", run_name="__main__")
