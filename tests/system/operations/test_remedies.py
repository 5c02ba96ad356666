"""Give real servers two faults, and do what ``qunfs status`` prints until the cluster is healthy."""

import re
import shlex
import shutil
import signal
from contextlib import ExitStack, suppress
from itertools import combinations_with_replacement

import lmdb
import pytest

from qunfs import cluster
from qunfs.admin.health import proofs
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.servers import stop_upkeep
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import ASYNC, started
from tests.support.commands import here, told
from tests.support.programs import eventually, qunfs
from tests.support.upkeep_cluster import DATA, UpkeepCluster, User

pytestmark = pytest.mark.long

FAULTS = (
    "stopped",
    "lost_disk",
    "bad_database",
    "late_disk",
    "late_blocks",
    "lost_blocks",
    "bad_row",
    "deleted",
    "liar",
    "crashed",
)
NAMES = [b"%d" % number for number in range(8)]


def damage_row(made, server):
    with lmdb.open(str(made.data_directory(server)), map_size=1 << 32) as database, database.begin(write=True) as rows:
        key, value = [row for row in rows.cursor() if row[0][:1] == b"q"][-server]
        rows.put(key, bytes([value[0] | 6]) + value[1:])


def inflict(made, server, fault):
    data = made.data_directory(server)
    blocks = made.blocks_directory(server)
    if fault == "deleted":
        shutil.rmtree(data)
        eventually(lambda: server in collect_servers(made).status.those(lambda one: one.has_deleted_files))
        return
    if fault == "liar":
        proof = {"server": server, "proof": True, "incarnation": 0, "count": 0, "first": 0, "last": 0}
        proof |= {"evidence": "", "text": "", "told_by": ""}
        proofs.remember(made, collect_servers(made).status.incarnations(), [proof])
        return
    if fault == "crashed":
        processes.send_signal(pid := processes.replica_pid(made, server), signal.SIGABRT)
        assert not processes.wait_gone([pid], 60)
        return
    processes.stop(made, [server])
    for lost in {"lost_disk": [data, blocks], "lost_blocks": [blocks]}.get(fault, ()):
        shutil.rmtree(lost)
    if late := {"late_disk": data, "late_blocks": blocks}.get(fault):
        late.rename(late.with_suffix(".disk"))
        late.mkdir()
        late.with_suffix(".mounted").touch()
    if fault == "bad_row":
        damage_row(made, server)
    if fault == "bad_database":
        (data / "data.mdb").write_bytes(b"x" * 65536)
    if fault not in ("stopped", "lost_disk"):
        with suppress(LocalError):
            processes.start_and_wait(made, [server], ASYNC)


def mount_a_disk(made, text):
    """Bring back one late disk that ``text`` names, and return whether there was one."""
    for disk in made.directory.glob("servers/*/*.disk"):
        if str((point := disk.with_suffix("")).relative_to(made.directory)) in text:
            shutil.rmtree(point)
            disk.rename(point)
            point.with_suffix(".mounted").unlink()
            return True
    return False


def take_a_step(made):
    """Follow one remedy, mounting a disk only if there is no other.  Return the outcome at the end."""
    text = here("status", made.directory)[1]
    if text.startswith("HEALTHY"):
        return "healthy"
    if re.findall(r"^[A-Z_]+(?=:)", text, re.MULTILINE) == ["DEGRADED", "FILES_UNREADABLE"]:
        return "files lost" if qunfs("contents", "scrub", made.directory).returncode else None
    commands = re.findall(r"(?:^  |: )(qunfs (?!.*--help|.*--accept-loss).*)", text, re.MULTILINE)
    harmless = [line for line in commands if not line.endswith((".dump", "--salvage"))]
    if not harmless and mount_a_disk(made, text):
        return None
    for line in (harmless or commands)[-1:]:
        print(text, "$", line)
        for command in line.split(" && "):
            ended = qunfs(*shlex.split(command)[1:])
            assert ended.returncode in (0, 4), ended.stderr  # With 4, a scrub or salvage reports a faulty server.
        if line.endswith("--salvage"):
            return "salvaged"
    return None


@pytest.mark.parametrize("faults", list(combinations_with_replacement(FAULTS, 2)), ids="+".join)
def test_the_remedies_of_two_faults_work(tmp_path, monkeypatch, faults):
    monkeypatch.chdir(tmp_path)
    level = ("-b", int("bad_row" in faults), "-t", 1)  # Four servers start faster than six.
    here("init", "c", *level, "--contents", "replicated", "--times", "gc_every=off,scrub_every=off")
    house = UpkeepCluster(made := cluster.load(tmp_path / "c"))

    async def write(user: User):
        for name in NAMES:
            await user.write(name, name + DATA)

    async def read(user: User):
        return [await user.read(name) == name + DATA for name in NAMES]

    with started(made, range(made.n)), ExitStack() as stack:
        stack.callback(stop_upkeep, made)
        house.do(write)
        if "bad_row" in faults:
            house.text("compact")
        for server, fault in zip((2, 1), reversed(faults), strict=True):
            inflict(made, server, fault)
        if "bad_row" in faults and told("status", made.directory)["quorum"]:
            qunfs("fsck", made.directory, "--wait", 3)  # Damage is noticed only when it is read.
        end = eventually(lambda: take_a_step(made))
        assert (end == "salvaged") == (set(faults) <= {"lost_disk", "bad_database"})
        if end == "files lost":
            assert set(faults) <= {"lost_disk", "lost_blocks"}  # With b = 0, a block has only two copies.
        if end == "healthy":
            assert all(house.do(read))
            assert here("status", made.directory, "--check", "--timeout", 60)[0] == 0
