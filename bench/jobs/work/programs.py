"""The programs of the everyday steps, run as ``python programs.py NAME COUNT`` in a new directory below their input.

Starting Python or fio takes longer than some jobs, so each program writes its own time to $SOURCE/seconds.  What it
prints is compared with its output in an ordinary directory.  This file runs without qunfs on its path.
"""

import contextlib
import hashlib
import json
import os
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

_WRITERS: Final = 8
_READERS: Final = 16


def _in_source(name: str) -> Path:
    return Path(os.environ["SOURCE"], name)


@contextlib.contextmanager
def _timed(*, writes: bool = True) -> Iterator[None]:
    """Record the block's duration, including the wait for write-back if it ``writes``."""
    began = time.monotonic()
    yield
    if writes:
        os.fdatasync(os.open(".", os.O_RDONLY))
    _in_source("seconds").write_text(str(time.monotonic() - began))


def _fio(count: int, side: str, *options: str) -> None:
    """Run fio on ``count`` random pages with checksums.  The run's directory name decides offsets and data."""
    seed = Random(Path.cwd().parent.name).getrandbits(31)  # noqa: S311 - the check must repeat it
    common = f"--name=job --thread --bs=4k --io_size={4 * count}k --randseed={seed} --verify=crc32c --verify_fatal=1"
    command = ["fio", *common.split(), "--verify_state_save=0", "--output-format=json", *options]
    output = subprocess.check_output(command, text=True)
    done = json.loads(output[output.index("{") :])["jobs"][0][side]  # Notices may precede the JSON.
    _in_source("seconds").write_text(str(max(1, done["runtime"]) / 1000))
    print(done["total_ios"])


def _ls_l(_count: int) -> None:
    with _timed(writes=False):
        found = [(entry.name, entry.stat().st_size, os.listxattr(entry)) for entry in os.scandir("../ls-l")]
    # Security labels differ between file systems.
    print(sorted((name, size, [key for key in keys if key.startswith("user.")]) for name, size, keys in found))


def _random_write(count: int) -> None:
    _fio(count, "write", "--filename=../random-write", "--rw=randwrite", "--do_verify=0", "--end_fsync=1")


def _check_random_write(count: int) -> None:
    _fio(count, "read", "--filename=../random-write", "--rw=randwrite", "--verify_only")


def _direct_read(count: int) -> None:
    _fio(count, "read", "--filename=../direct-read", "--rw=randread", "--direct=1", "--ioengine=libaio", "--iodepth=32")


def _append(count: int) -> None:
    pages = [os.urandom(4096) for _ in range(count)]  # qunfs would not store repeated data again.
    _in_source("appended").write_bytes(b"".join(pages))
    with open("log", "a+b", buffering=0) as log, _timed():
        print(sum(map(log.write, pages)))
        log.close()


def _check_append(_count: int) -> None:
    print(Path("log").read_bytes() == _in_source("appended").read_bytes())


def _sqlite(count: int) -> None:
    database = sqlite3.connect("rows.db", isolation_level=None)
    database.execute("create table t (x)")
    with _timed():
        for _ in range(count):
            database.execute("insert into t values (randomblob(200))")
        database.close()


def _check_sqlite(_count: int) -> None:
    run = sqlite3.connect("rows.db").execute
    print(run("pragma integrity_check").fetchall(), run("select sum(length(x)) from t").fetchall())


def _create_remove(count: int) -> None:
    files = [Path(f"create-remove/{number % _WRITERS}/{number}") for number in range(count)]
    shares = [files[first::_WRITERS] for first in range(_WRITERS)]
    for share in shares:
        share[0].parent.mkdir(parents=True)
    with _timed(), ThreadPoolExecutor(_WRITERS) as pool:
        for call in (lambda file: file.open("xb").close(), os.stat, os.unlink):
            # Each inner ``map`` is lazy, so its calls run in the pool thread that applies ``list`` to it.
            list(pool.map(list, [map(call, share) for share in shares]))


def _parallel_read(count: int) -> None:
    files = [Path(f"../parallel-read/{number}") for number in Random(1).sample(range(count), count)]  # noqa: S311
    with _timed(writes=False), ThreadPoolExecutor(_READERS) as pool:
        contents = list(pool.map(Path.read_bytes, files))
    print(hashlib.sha256(b"".join(contents)).hexdigest())


def _make_j4(count: int) -> None:
    os.mkdir("make-j4")
    with _timed():
        targets = [f"{number}.o" for number in range(count)]
        subprocess.run(["make", "-sj4", "-C", "make-j4", "-f", "../../make-j4/Makefile", *targets], check=True)


def _rename_dir(count: int) -> None:
    os.makedirs("rename-dir/0")
    with _timed():
        for number in range(count):
            os.rename(f"rename-dir/{number}", f"rename-dir/{number + 1}")


if __name__ == "__main__":
    try:
        # The program "ls-l" is the function ``_ls_l``, and so on.
        globals()[f"_{sys.argv[1].replace('-', '_')}"](int(sys.argv[2]))
    except (OSError, sqlite3.Error, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
