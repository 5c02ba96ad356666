"""These programs work while a cluster is upgraded.  Each checks its results, and notes its longest wait."""

import fcntl
import itertools
import json
import os
import re
import socket
import subprocess
import threading
import time
from random import Random

from tests.support.nfs_caller import Caller, ok, result_in
from tests.support.nfs_command import EXPORT
from tests.support.programs import QUNFS, TIMEOUT_S, eventually
from tests.support.rfc1813 import FILE_SYNC, GUARDED, words

PAUSE_S = 0.15
_REST_MAX_S = 8.0
_TOGETHER_S = 4.0
_CREATES = 2
_SLEPT = object()
"""A round yields this after a step that was no call."""


class Worker(threading.Thread):
    """A worker repeats a round of calls.  Each step of the generator ``round_of(number)`` is one call.

    Unless it is awaited, it then rests ``rest`` times as long as the round took.  With a fixed pause, many workers
    would take nearly all of a slow machine.
    """

    def __init__(self, round_of, rest=0):
        super().__init__(daemon=True)
        self._round_of = round_of
        self._rest = rest
        self._ending = threading.Event()
        self.rounds = 0
        self.longest_s = 0.0
        self._error = None
        self._begun = self._awaited = 0
        self.start()

    def run(self):
        rested = 0.0
        try:
            while not self._ending.wait(PAUSE_S):
                start = began = time.monotonic()
                if start < rested and self.rounds >= self._awaited:
                    continue
                self._begun += 1
                for step in self._round_of(self.rounds):
                    waited_s = 0 if step is _SLEPT else time.monotonic() - began
                    self.longest_s = max(self.longest_s, waited_s)
                    began = time.monotonic()
                self.rounds += 1
                rested = began + min(self._rest * (began - start), _REST_MAX_S)
        except BaseException as error:
            self._error = error

    def goes_on(self):
        all_go_on([self])

    def end(self):
        self._ending.set()
        self.join(TIMEOUT_S)
        return self._error


def all_go_on(workers):
    """Wait for a whole further round of all workers at once, and raise what has gone wrong."""
    for worker in workers:
        worker._awaited = worker._begun + 1
    for worker in workers:
        eventually(lambda worker=worker: worker._error or worker.rounds >= worker._awaited)
        if worker._error is not None:
            raise worker._error


def evenly(round_of):
    """Return the round with a worker's pause between all calls, so that few calls leave only short gaps."""

    def slower(number):
        for step in round_of(number):
            yield step
            time.sleep(PAUSE_S)
            yield _SLEPT

    return slower


def bytes_of(number):
    return Random(number).randbytes(1 + number * 7919 % 40_000)


def files_in(folder):
    """Return a round that makes, renames, reads and removes files.  Every tenth file stays."""
    folder.mkdir()

    def round_of(number):
        draft = folder / "draft"
        path = folder / str(number)
        with draft.open("wb", buffering=0) as file:
            yield file.write(bytes_of(number))
            yield os.fsync(file.fileno())
        yield
        yield draft.rename(path)
        yield (folder / "link").symlink_to(path.name)
        assert (folder / "link").read_bytes() == bytes_of(number)
        yield
        yield (folder / "link").unlink()
        if number % 10:
            yield path.unlink()

    return round_of


def check_files(folder, rounds):
    expected = {str(number): bytes_of(number) for number in range(0, rounds, 10)}
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == expected


def contending_in(folder, name):
    """Return a round that creates files in a shared folder, and increments a shared counter under ``flock``.

    The rounds of all workers begin at the same moments, so that they race.
    """

    def round_of(number):
        time.sleep(-time.monotonic() % _TOGETHER_S)
        yield _SLEPT
        for one in range(_CREATES):
            yield (folder / f"{name}.{number}.{one}").touch(exist_ok=False)
        with (folder / "counter").open("r+b", buffering=0) as file:
            yield fcntl.flock(file, fcntl.LOCK_EX)
            yield os.pwrite(file.fileno(), b"%d" % (int(file.read()) + 1), 0)

    return round_of


def check_contended(folder, rounds):
    """Check the work of :func:`contending_in`.  ``rounds`` maps each name to its number of rounds."""
    with (folder / "counter").open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        assert int(file.read()) == sum(rounds.values())
    made = {f"{name}.{number}.{one}" for name in rounds for number in range(rounds[name]) for one in range(_CREATES)}
    assert {path.name for path in folder.iterdir()} == {"counter", *made}


def kept_out_of(path):
    """Return a round that tries to take a lock which another mount holds."""

    def round_of(_number):
        with path.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                yield
            else:
                raise AssertionError("the lock is lost")

    return round_of


def change_while_read(name, writer, readers):
    """Change a file that other mounts have just read, and check that they see it at once."""
    old = (writer / name).read_bytes()
    for reader in readers * 3:
        assert (reader / name).read_bytes() == old
    (writer / name).write_bytes(old + b"+")
    for reader in readers:
        assert (reader / name).read_bytes() == old + b"+"


def lease_counts(directory):
    """Return the hits and the recalls of read leases in all mounts, whatever their releases are."""
    counters = [json.loads(path.read_text())["statistics"] for path in directory.glob("run/mount-*.json")]
    return [sum(one.get(name, 0) for one in counters) for name in ("read lease hits", "read lease recalls")]


class NfsServer:
    """This is ``qunfs nfs`` with a client that repeats a call until it is answered, as a hard mount does."""

    def __init__(self, directory, client):
        self._words = [*QUNFS, "nfs", directory, "--client", client, "--export", EXPORT]
        self._port = 0
        self._process = None

    def start(self, release):
        self.stop()
        listen = ["--listen", f"127.0.0.1:{self._port}"]
        self._process = subprocess.Popen([*self._words, *listen], stdout=subprocess.PIPE, text=True, **release.how)
        self._port = next(int(found[1]) for line in self._process.stdout if (found := re.search(r"port=(\d+)", line)))

    def stop(self):
        if self._process is not None:
            self._process.terminate()
            self._process.communicate(timeout=TIMEOUT_S)
            self._process = None

    def call(self, name, *arguments):
        message = Caller(None).message(name, *arguments)
        end = time.monotonic() + TIMEOUT_S
        for _ in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
            try:
                with (
                    socket.create_connection(("127.0.0.1", self._port), TIMEOUT_S) as link,
                    link.makefile("rb") as replies,
                ):
                    link.sendall(words(1 << 31 | len(message)) + message)
                    if len(head := replies.read(4)) == 4:
                        return ok(result_in(replies.read(int.from_bytes(head) ^ 1 << 31), name))
            except ConnectionError:
                pass
            time.sleep(0.05)
        raise TimeoutError(name)

    def files_in(self, name):
        """Return a round like that of :func:`files_in`."""
        folder = self.call("mkdir", self.call("mnt", b"/").handle, name.encode(), {"mode": 0o777}).handle

        def round_of(number):
            data = bytes_of(number)
            final = b"%d" % number
            yield (handle := self.call("create", folder, b"draft", (GUARDED, {"mode": 0o644})).handle)
            yield self.call("write", handle, 0, len(data), FILE_SYNC, data)
            yield self.call("rename", folder, b"draft", folder, final)
            assert self.call("read", handle, 0, 1 << 16).data == data
            yield
            if number % 10:
                yield self.call("remove", folder, final)

        return round_of
