"""Mappings and failed reads on Debian's current kernel, which passes both through iomap."""

import errno
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.guest import HOST, Guest, booted, require
from tests.support.nfs_host import NfsHost
from tests.support.programs import QUNFS, TIMEOUT_S, eventually, needs, needs_fuse
from tests.system.guest_python import PYTHON, interpreter, pack_posix_suite, pack_qunfs

pytestmark = [pytest.mark.long, needs("gcc"), needs_fuse]

KERNEL = "current"
MAPPED_LOG = Path(__file__).with_name("mapped_log.py")
READER = """
import os
from pathlib import Path

Path("/mnt/taken").write_bytes(b"x" * 100)
descriptors = [os.open("/mnt/taken", os.O_RDWR | flags) for flags in (0, os.O_DIRECT)]
Path("/opened").write_text("")
Path("/taken").read_text()
os.unlink("/mnt/taken")
for fd in descriptors:
    os.fstat(fd)
    try:
        os.pread(fd, 100, 0)
    except OSError as error:
        print(error.errno)
"""
"""It prints the errnos of two reads.  /opened and /taken are fifos, at which it waits for the test."""


class Mounted(NamedTuple):
    guest: Guest
    """It has the cluster mounted at /mnt."""
    host: NfsHost
    contents: str


@pytest.fixture(scope="module", params=["local", "replicated"])
def mounted(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mounted]:
    require("fusermount3", kernel=KERNEL)
    folder = tmp_path_factory.mktemp("guest")
    host = NfsHost(folder, contents=request.param, addresses=[(HOST, 9000)])
    (host.cluster.directory / "origin").unlink()  # The guest gets a copy, and would search for the original.
    pack_qunfs(folder / "packages")
    (folder / "posix").mkdir()
    files = {"/posix": f'{pack_posix_suite(folder / "posix")} "$@"', "/reader.py": READER}
    with booted(["fusermount3", "env", *interpreter(), folder, MAPPED_LOG], files=files, kernel=KERNEL) as guest:
        host.prefix = guest.prefix
        with host.replica():
            guest.run(f"""
                cd {folder}
                PYTHONPATH=packages {PYTHON} -S -m qunfs.cli.main mount -f c /mnt --wait {TIMEOUT_S} >/log 2>&1 &
                until grep -q " /mnt " /proc/mounts; do kill -0 $! || {{ cat /log; exit 1; }}; sleep 2; done
            """)
            yield Mounted(guest, host, request.param)
            assert "Traceback" not in (log := guest.run("cat /log")), log


def test_mappings_behave_as_posix_says(mounted: Mounted) -> None:
    mounted.guest.run("sh /posix test_mmap.py")


@pytest.mark.full(cases=["local"])
def test_no_record_that_lengthens_a_mapped_page_is_lost_unnoticed(mounted: Mounted) -> None:
    """A call may fail only if another process stores into the page meanwhile."""
    assert mounted.guest.run(f"{PYTHON} -S {MAPPED_LOG} /mnt/log").split()[:3] == ["0", "0", "0"]


@pytest.mark.full(cases=["local"])
def test_a_failed_read_keeps_its_errno_only_past_the_page_cache(mounted: Mounted, tmp_path: Path) -> None:
    guest, host, contents = mounted
    if contents != "local":
        pytest.skip("only local contents can be taken over")
    guest.run(f"mkfifo /opened /taken /errnos; {PYTHON} -S /reader.py 1<>/errnos 2>&1 & cat /opened")
    with host.running(*QUNFS, "mount", "-f", host.cluster.directory, tmp_path, "--client", "client-2") as other:
        try:
            eventually(tmp_path.is_mount)
            (tmp_path / "taken").write_bytes(b"y" * 50)
        finally:
            other.end()
    cached, direct = map(int, guest.run("exec </errnos; : >/taken; cat").split())
    assert cached in (errno.EIO, errno.EREMOTE)  # A later kernel may pass the errno on again.
    assert direct == errno.EREMOTE
