"""However short the cluster's grace, a file has its old contents or its new ones."""

import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest

from qunfs.cluster import FILE_NAME, Cluster, Times
from qunfs.cluster.file import text_of
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.contents import COMMIT, FRESH_NS
from qunfs.protocol.model.errors import WrongClock
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.support.clusters import temporary_replicas
from tests.support.programs import eventually
from tests.support.upkeep_cluster import DATA, UpkeepCluster, User, deleted

pytestmark = pytest.mark.full


GRACE_S = 2


@pytest.fixture(scope="module")
def hasty() -> Iterator[UpkeepCluster]:
    def amend(made: Cluster) -> Cluster:
        made = replace(made, times=Times(gc_grace_s=GRACE_S), history=())
        (made.directory / FILE_NAME).write_text(text_of(made))
        return made

    with temporary_replicas(1, "async", contents="replicated", amend=amend) as system:
        yield UpkeepCluster(system.cluster)


async def commit(user: User, name: bytes, version, stored: int) -> nfsstat3:
    new = sattr3(size=version.size)
    return (await user.service.commit(SUPERUSER, await user.create(name), new, None, version.root, stored)).status


async def write(user: User, name: bytes, data: bytes) -> bool:
    with suppress(WrongClock):
        stored = time.time_ns()
        return await commit(user, name, await user.store(data), stored) is nfsstat3.NFS3_OK
    return False


def test_a_commit_that_comes_after_its_blocks_were_collected_fails(hasty: UpkeepCluster) -> None:
    eventually(lambda: hasty.do(write, b"slow", b"old"))
    stored = time.time_ns()
    version = hasty.do(User.store, DATA)
    eventually(lambda: hasty.do(deleted, GRACE_S * 10**9))

    async def late(user: User) -> None:
        with pytest.raises(WrongClock, match="half of gc_grace"):
            await commit(user, b"slow", version, stored)
        assert await commit(user, b"slow", version, stored - FRESH_NS) is nfsstat3.RETRY, "a mount then stores again"

    hasty.do(late)
    assert hasty.do(User.read, b"slow") == b"old"


def test_gc_by_hand_goes_by_the_clusters_grace(hasty: UpkeepCluster) -> None:
    assert hasty.json("contents gc", "--dry-run")["grace_s"] == GRACE_S
    assert hasty.json("contents gc", "--dry-run", "--grace", "24h")["grace_s"] == 86400


@pytest.mark.long
def test_two_collectors_and_a_scrub_at_once_take_nothing_from_a_writer(hasty: UpkeepCluster) -> None:
    """Contents come round again, so that blocks are stored anew while they are marked or being deleted."""
    over = threading.Event()
    counts = []
    contents = [os.urandom(5000) for _ in range(6)]

    def collector() -> None:
        while not over.is_set():
            counts.append(hasty.do(deleted, GRACE_S * 10**9))

    def scrubber() -> None:
        while not over.is_set():
            hasty.do(lambda user: Scrub(user.survey).run())

    def has_written() -> bool:
        contents.append(data := contents.pop(0))
        if hasty.do(write, b"busy", data):
            time.sleep(GRACE_S / 4)
            assert hasty.do(User.read, b"busy") == data
            return True
        return False

    eventually(lambda: hasty.do(write, b"still", DATA[:-1]))
    with ThreadPoolExecutor() as pool:
        others = [pool.submit(work) for work in (collector, collector, scrubber)]
        try:
            for _ in range(14):
                eventually(has_written)
            eventually(lambda: sum(counts))
        finally:
            over.set()
    assert [other.exception() for other in others] == [None] * 3
    assert hasty.do(User.read, b"still") == DATA[:-1]
    assert hasty.do(lambda user: Scrub(user.survey, dry_run=True).run()).undone() == ""


@pytest.mark.parametrize("argument", [b"", b"\xc1", b"\x91" * 5000, *map(pack, [1, (), (b"root", "then"), (b"", 0)])])
def test_a_commit_without_blocks_has_no_age(argument: bytes) -> None:
    operation = Operation((9,), ("attr",), COMMIT, PROTOCOL, argument, SUPERUSER, 5, 9, bytes(16), 1)
    assert REGISTRY.age_ns(operation, 1 << 60) == 0
