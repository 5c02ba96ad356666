"""Numbers and files beyond all reason, and a system that has run out of something: one line with the right cause."""

import errno
import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.base.formatting import in_words
from qunfs.base.system_errors import is_expected
from qunfs.cli import fsck, main
from qunfs.cli.main import run
from qunfs.cluster import Cluster, config_updates
from qunfs.host import mounts, processes, reloading
from qunfs.net.host_port import AddressError
from qunfs.protocol.model.errors import LocalError

MANY = "9" * 5000


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return cluster.create(tmp_path_factory.mktemp("made") / "c", b=0, clients=1)


def huge(path: Path) -> None:
    with path.open("wb") as file:
        file.truncate(1 << 36)


def limited(limit: str, *words: object) -> tuple[int, str]:
    command = ["sh", "-c", f'ulimit {limit} && exec "$@"', "sh", sys.executable, "-m", "qunfs.cli.main", *words]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert "Traceback" not in ended.stderr
    return ended.returncode, ended.stderr.splitlines()[-1]


@pytest.mark.full
@pytest.mark.parametrize(
    ("option", "said"), [("-b", "servers are too many"), ("-t", "servers are too many"), ("--clients", "1 to 4096")]
)
def test_init_counts_before_it_makes_anything(tmp_path: Path, option: str, said: str) -> None:
    code, line = limited("-v 1000000", "init", tmp_path / "c", option, str(10**12))
    assert (code, said in line, os.listdir(tmp_path)) == (1, True, [])


@pytest.mark.parametrize(
    "words",
    [
        f"init c --clients {MANY}",
        f"client add c x --uids 1-{MANY}",
        f"server rotate c -- {MANY}",
        f"bench counter -b {MANY}",
        "demo --files 99999999999",
    ],
    ids=lambda words: words[:24],
)
def test_an_endless_number_is_wrong_usage(words: str) -> None:
    with pytest.raises(SystemExit) as ended:
        run(words.split())
    assert ended.value.code == 2


@pytest.mark.parametrize(
    ("make", "said"),
    [
        (huge, "Larger than 16 MiB"),
        (os.mkfifo, "Not a regular file"),
        (lambda path: path.symlink_to("/dev/zero"), "Not a regular file"),
        (lambda path: path.write_text("a." * 200 + "a = 1"), "more than 100 parts"),
        (lambda path: path.write_text(f"format = 0x{MANY}"), "not TOML"),
        (lambda path: path.write_bytes(b"a =" + b"\r" * 10**6 + b"1"), "not TOML"),
    ],
)
def test_an_absurd_cluster_toml_is_refused(tmp_path: Path, make: Callable[[Path], None], said: str) -> None:
    make(tmp_path / "cluster.toml")
    with pytest.raises(LocalError, match=f"{said}.*restore the file"):
        cluster.load(tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("host", ["a..b", ".a", "a" * 64])
def test_a_host_that_cannot_be_a_name_is_refused(made: Cluster, tmp_path: Path, host: str) -> None:
    with pytest.raises(AddressError):
        cluster.create(tmp_path / "c", b=0, addresses=[(host, 9000)])
    (tmp_path / "cluster.toml").write_text((made.directory / "cluster.toml").read_text().replace("127.0.0.1", host))
    with pytest.raises(LocalError, match="must be a host name"):
        cluster.load(tmp_path)


def test_huge_keys_and_notes_are_not_read(made: Cluster, tmp_path: Path) -> None:
    copy = cluster.load(shutil.copytree(made.directory, tmp_path / "c"))
    copy.run_directory.mkdir()
    for name in ("run/server-0.pid", "run/server-0.json", "run/mount-1.json", "clients/client-1/key.pem"):
        huge(copy.directory / name)
    assert (processes.replica_pid(copy, 0), reloading.reload(copy, 0), mounts.records(copy)) == (None, None, [])
    with pytest.raises(LocalError, match=r"key\.pem: Larger than 1 MiB"):
        copy.client_tls()


@pytest.mark.full
def test_a_key_may_be_given_through_a_pipe(made: Cluster, tmp_path: Path) -> None:
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "w") as pipe:
            pipe.write("ab" * 32)
        enabled = config_updates.enable_contents(
            shutil.copytree(made.directory, tmp_path / "c"), Path(f"/dev/fd/{reading}")
        )
    assert enabled.contents_key() == b"\xab" * 32


@pytest.mark.parametrize(
    ("code", "remedy"),
    [
        (errno.EMFILE, "ulimit -n"),
        (errno.ENFILE, "fs.file-max"),
        (errno.ENOMEM, "free memory"),
        (errno.ENOSPC, "free space"),
        (errno.EDQUOT, "disk quota"),
        (errno.EFBIG, "ulimit -f"),
        (errno.EIO, "check that disk"),
    ],
)
def test_a_shortage_has_its_own_remedy_whoever_met_it(monkeypatch: pytest.MonkeyPatch, code: int, remedy: str) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY,) * 2)
    cause = OSError(code, os.strerror(code), "file")
    told = LocalError(f"file: {cause.strerror}; choose another place")
    assert in_words(told) == str(told)  # as when it quotes a server
    told.__cause__ = cause
    assert in_words(told) == in_words(cause)
    assert in_words(told).startswith(f"file: {cause.strerror}; ")
    assert remedy in in_words(told)


def test_want_of_memory_or_threads_is_no_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    no_thread = RuntimeError("can't start new thread")
    no_library = ImportError("x.so: failed to map segment")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY,) * 2)
    assert list(map(is_expected, (MemoryError(), no_thread, no_library, RuntimeError()))) == [True, True, False, False]
    assert "ulimit -u" in in_words(no_thread)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (64 << 20,) * 2)
    assert all("64 MiB of address space" in in_words(error) for error in (MemoryError(), no_thread, no_library))


@pytest.mark.full
@pytest.mark.parametrize(("limit", "said"), [("-v 1000000", "address space"), ("-n 9", "ulimit -n")])
def test_a_replica_does_not_blame_its_disk_for_a_limit(made: Cluster, limit: str, said: str) -> None:
    code, line = limited(limit, "serve", made.directory, "--server", "0")
    assert (code, said in line, "free space" in line) == (1, True, False)


@pytest.mark.full
def test_a_command_that_cannot_load_its_libraries_says_why(made: Cluster) -> None:
    code, line = limited("-v 56000", "status", made.directory)  # Python and the entry point need about 42 MB.
    assert (code, "address space" in line) == (1, True)


def test_fsck_that_cannot_even_load_does_not_say_repaired(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(main, "run", Mock(side_effect=MemoryError))
    monkeypatch.setattr(main, "dump_on_signal", Mock())
    monkeypatch.setattr(main, "logging", Mock())
    monkeypatch.setattr(sys, "argv", ["qunfs", "fsck", "c"])
    with pytest.raises(SystemExit) as ended:
        main.main()
    assert ended.value.code == fsck.EXIT_NOT_DONE
