"""What has been stored stays readable."""

from types import SimpleNamespace

import pytest
import trio

from qunfs.client.driver.registers import open_registers
from qunfs.maintenance.dump.lines import InvalidLine, pack_line, parse_line
from qunfs.maintenance.upkeep import job_progress, missing_blocks, mount_heartbeats
from qunfs.nfs.calls import fattr3_of
from qunfs.nfs.types import nfsstat3
from qunfs.nfsd.structures import pack_fattr
from tests.support.upkeep_cluster import UpkeepCluster

LINE = (
    b'{"in":"0000000000000001","name":"f","id":"20fdcc0885d7658f","type":"file","cookie":3,"links":1,"mode":"0644",'
    b'"uid":0,"gid":0,"size":9,"store":"ffffffff-ffff-ffff-ffff-ffffffffffff","root":"00' + b"ab" * 32 + b'",'
    b'"atime":"1.000000000","mtime":"1.000000000","ctime":"1.000000000"}\n'
)
NOTICES = {
    b"contents/scrubbed": b'{"client": "client-1", "at": 9, "blocks": 7, "short": 1, "lost_files": 0, "quick": false, '
    b'"suspects": [{"server": 2, "evidence": "wrong-block", "count": 1, "first": 8, "last": 8, "text": "t"}]}',
    b"mounts/client-1/0": b'{"client": "client-1", "at": 9, "host": "old", "directory": "/c", "pid": 4, "since": 1, '
    b'"mountpoint": "/m", "version": "0.1", "file_version": 1, "open_files": 2, "waiting": "", "suspects": []}',
}
PROGRESS = {
    b"contents/missing": b'{"client": "client-1", "at": 9, "cause": "load"}',
    b"upkeep/gc-progress": b'{"client": "client-1", "at": 9, "step": "copies checked", "done": 3, "total": 8}',
    b"upkeep/scrub-position": b'{"client": "client-1", "at": 9, "prefix": "80ff0001", "paused_s": 60, "unread": "2 5"}',
    b"upkeep/scrub-undecryptable": b'{"client": "client-1", "at": 9, "prefixes": "0a1b2c3d ff000000"}',
}
NOTED = bytes.fromhex(
    "01000001a400000001000000000000000000000000000000020000051c000000"
    "070000000000000001000000000000000100000000000000010000000000000000"
)
"""A file's row of attributes."""


def test_a_file_with_notes() -> None:
    attributes = fattr3_of(2000, NOTED)
    assert (attributes.loss, attributes.pause_ms) == (nfsstat3.NFS3ERR_NOSPC, 7)
    assert pack_fattr(attributes, 1) == pack_fattr(attributes._replace(rdev=(0, 0)), 1)


def test_a_dumped_root() -> None:
    assert parse_line(LINE).item.target == b"\0" + b"\xab" * 32
    assert pack_line(parse_line(LINE)) == LINE


@pytest.mark.parametrize("change", [(b'"00ab', b'"07ab'), (b'"00ab', b'"00'), (b'"ffff', b'"0fff'), (b":9,", b":0,")])
def test_a_root_that_no_file_can_have(change: tuple[bytes, bytes]) -> None:
    with pytest.raises(InvalidLine):
        parse_line(LINE.replace(*change))


@pytest.mark.full
@pytest.mark.usefixtures("patient_clients")
def test_notices(shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def write() -> None:
        async with open_registers(shared.cluster) as registers:
            for name, text in NOTICES.items():
                await registers.write(name, registers.signatures.sign(b"notice 1\0" + name + b"\0" + text) + text)

    trio.run(write)
    monkeypatch.setattr(mount_heartbeats, "AGE_MAX_S", float("inf"))
    text = shared.text("status", "--verbose")
    assert "7 blocks, 1 with too few copies" in text
    assert "/m on old (client-1), qunfs 0.1" in text


@pytest.mark.full
@pytest.mark.usefixtures("patient_clients")
def test_progress_of_jobs(shared: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        async with open_registers(shared.cluster) as registers:
            for name, text in PROGRESS.items():
                await registers.write(name, registers.signatures.sign(b"notice 1\0" + name + b"\0" + text) + text)
            await (position := job_progress.ScrubPosition(registers)).load()
            assert (position.prefix, position.paused_s, position.unread) == (b"\x80\xff\x00\x01", 61, {2, 5})
            assert await job_progress.undecryptable(registers) == ("0a1b2c3d", "ff000000")
            assert await missing_blocks.read(registers) == (missing_blocks.LOAD, 9)
            await missing_blocks.write(registers, "")
            running = await job_progress.running(registers, "gc")
            assert (running.step, running.done, running.total) == ("copies checked", 3, 8)

    monkeypatch.setattr(job_progress, "time", SimpleNamespace(time=lambda: 10))
    trio.run(run)
