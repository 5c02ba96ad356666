"""What pyfuse3 does not pass on reaches the handlers, and a mount without it is refused."""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import signal
import struct
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.client.locks.ranges import END
from qunfs.fuse_client.attribute_requests import changes_of
from qunfs.fuse_client.binding import hooks_library, session
from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.fuse_client.noting import HELD, READS
from tests.support.fuse_mounts import REPOSITORY, is_mounted
from tests.support.journal_samples import FIELDS
from tests.support.programs import TIMEOUT_S, skip_without_fuse
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


FLOCK = struct.Struct("hhqqi4x")
MTIME_NOW = 1 << 8
IO_SETUP, IO_DESTROY, IO_SUBMIT = (206, 207, 209) if os.uname().machine == "x86_64" else (0, 1, 2)
IOCB_OF_READ = struct.Struct("20xiQQq16x")
MANY_WAIT = """
import fcntl, sys, threading
for _ in range(int(sys.argv[2])):
    threading.Thread(target=fcntl.flock, args=(open(sys.argv[1]), fcntl.LOCK_EX)).start()
"""


class Noted:
    def __init__(self, path, process):
        self.path = path
        self._lines = process.stdout

    def next(self, request):
        while (line := json.loads(self._lines.readline()))[0] != request:
            pass
        return line[1:]


@pytest.fixture
def noted(request, tmp_path):
    skip_without_fuse()
    (tmp_path / "m").mkdir()
    command = [sys.executable, "-m", "tests.fuse_client.noting", tmp_path / "m", tmp_path / "contents"]
    command += getattr(request, "param", [])
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            yield Noted(tmp_path / "m" / "f", process)
        finally:
            process.terminate()


def test_locks_arrive_with_their_owners_and_so_does_a_flush(noted):
    def conflict(start):
        return FLOCK.unpack(fcntl.fcntl(file, fcntl.F_GETLK, FLOCK.pack(fcntl.F_WRLCK, 0, start, 1, 0)))

    with open(noted.path, "w+") as file:
        fcntl.lockf(file, fcntl.LOCK_EX, 3, 2)
        *lock, owner = noted.next("lock")
        assert lock == [False, fcntl.F_WRLCK, 2, 5, os.getpid()]
        with refused(errno.EAGAIN):
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 0, 7)
        assert noted.next("lock") == [False, fcntl.F_RDLCK, 7, END, os.getpid(), owner]
        assert conflict(0)[0] == fcntl.F_UNLCK
        assert conflict(7) == (fcntl.F_WRLCK, 0, 7, 1, 0)
        assert conflict(100) == (fcntl.F_RDLCK, 0, 100, 0, 1)
        fcntl.flock(file, fcntl.LOCK_SH)
        *lock, _, open_file = noted.next("lock")
        assert lock == [True, fcntl.F_RDLCK, 0, END]
        assert open_file != owner
    assert noted.next("flush") == [owner, threading.get_native_id()]


def test_writes_say_whether_they_append_and_whether_they_are_of_a_mapping(noted):
    with open(noted.path, "ab+", 0) as file:
        file.write(b"appended")
        assert noted.next("write") == [True, False, threading.get_native_id()]
        fcntl.fcntl(file, fcntl.F_SETFL, 0)
        file.write(b"written")
        assert noted.next("write")[:2] == [False, False]
        with mmap.mmap(file.fileno(), 0) as mapping:
            mapping[0] = 1
            mapping.flush()
        assert noted.next("write")[:2] == [False, True]


def with_held_reads(path, flags=0):
    """Open a file of holes, and return its descriptor and offsets that are too far apart for read-ahead."""
    path.touch()
    os.truncate(path, READS << 20)
    path.chmod(HELD)
    return os.open(path, os.O_RDONLY | flags), range(0, READS << 20, 1 << 20)


def test_many_reads_through_the_page_cache_overlap(noted):
    fd, offsets = with_held_reads(noted.path)
    for offset in offsets:
        os.posix_fadvise(fd, offset, mmap.PAGESIZE, os.POSIX_FADV_WILLNEED)
    os.close(fd)
    assert noted.next("reads") == [READS]


@pytest.mark.parametrize("noted", [["async_dio=1"]], indirect=True)
def test_the_direct_reads_of_one_thread_overlap_with_asyncdio(noted):
    fd, offsets = with_held_reads(noted.path, os.O_DIRECT)
    syscall = ctypes.CDLL(None).syscall
    context = ctypes.c_ulong()
    buffer = ctypes.create_string_buffer(512)
    assert syscall(IO_SETUP, READS, ctypes.byref(context)) == 0
    for offset in offsets:
        iocb = ctypes.c_char_p(IOCB_OF_READ.pack(fd, ctypes.addressof(buffer), len(buffer), offset))
        assert syscall(IO_SUBMIT, context, ctypes.c_long(1), ctypes.byref(iocb)) == 1
    assert syscall(IO_DESTROY, context) == 0  # It waits for the reads.
    os.close(fd)
    assert noted.next("reads") == [READS]


def test_however_many_wait_the_mount_answers_and_hears_of_signals(noted):
    noted.path.touch()
    with subprocess.Popen([sys.executable, "-c", MANY_WAIT, noted.path, "120"]) as program:
        for _ in range(120):
            noted.next("lock")
        assert os.listdir(noted.path.parent) == ["f"]
        program.kill()
        assert program.wait(TIMEOUT_S) == -signal.SIGKILL


def test_without_library_and_compiler_the_error_says_what_to_install(tmp_path, monkeypatch):
    (tmp_path / "hooks.c").write_text("another source")
    monkeypatch.setattr(hooks_library, "SOURCE", tmp_path / "hooks.c")
    monkeypatch.setenv("CC", "/no/compiler")
    with pytest.raises(LocalError, match=r"/no/compiler.*install gcc"):
        session.install_hooks(ROOT, locks=False)


def test_a_mount_whose_hooks_did_not_take_is_refused(tmp_path):
    skip_without_fuse()
    (tmp_path / "m").mkdir()
    code = "import pyfuse3, tests.support.fuse_process as s; pyfuse3.__file__ = '/.' + pyfuse3.__file__; exit(s.main())"
    command = [sys.executable, "-c", code, tmp_path / "m", tmp_path / "contents"]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout) == (1, "")
    assert "does not call libfuse in a way that qunfs knows" in done.stderr
    assert not is_mounted(tmp_path / "m")


def test_only_a_time_that_the_kernel_calls_now_is_one_that_others_may_set():
    attr = pyfuse3.EntryAttributes()
    fields = SimpleNamespace(**{name: "time" in name for name in FIELDS})
    attr.st_atime_ns = attr.st_mtime_ns = now = time.time_ns()
    attr.st_nlink = MTIME_NOW
    assert changes_of(attr, fields, not_owned=object()) == sattr3(atime=now, mtime=SET_TO_CLIENT_TIME)


def test_the_library_compiles_without_a_search_path(tmp_path, monkeypatch):
    monkeypatch.delenv("PATH")
    assert hooks_library.build(tmp_path).read_bytes().startswith(b"\x7fELF")
