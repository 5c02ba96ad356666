"""``server replace`` on a stopped cluster counts the faults that it counts on a running one."""

import shutil
from contextlib import closing

import msgpack
import pytest

from qunfs import cluster
from qunfs.admin.health import proofs
from qunfs.admin.health.stop_safety import Action
from qunfs.admin.membership_changes import require_others
from qunfs.host.processes import log_directory
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.replica.replica_rebuild import WHOLE
from qunfs.server.store import open_store, set_aside
from tests.support.flipped_bits import replace_rows, stored_rows

pytestmark = pytest.mark.full


def opened(made, server):
    genesis = made.genesis
    rows = genesis_rows(genesis.uid, genesis.gid, genesis.mode, genesis.time_ns)
    return closing(open_store(made.data_directory(server), rows))


def note(made, server, name, value):
    with opened(made, server) as store:
        store.set_note(name, value)
        store.commit()


def began(made, server, incarnation=0, rebuilt_to=WHOLE):
    note(made, server, b"beginning", msgpack.packb((incarnation, 1 << 32, rebuilt_to, [], 0)))


def known(made, server, starts):
    note(made, server, b"life 1", (starts << 32).to_bytes(16, "big"))


@pytest.fixture
def made(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, t=1)
    for server in range(made.n):
        began(made, server)
    known(made, 0, 1)
    return made


def is_accepted(made, server):
    try:
        require_others(made, server, Action.REPLACE)
    except LocalError:
        return False
    return True


def zeroed_database(made):
    with (made.data_directory(1) / "data.mdb").open("r+b") as file:
        file.write(bytes(8192))


def truncated_database(made):
    (made.data_directory(1) / "data.mdb").write_bytes(b"")


def lost_log(made):
    (made.data_directory(1) / "journal").unlink()


def power_cut(made):
    (made.data_directory(1) / "unclean").write_text("async another-boot\n")


def unfinished_rebuild(made):
    began(made, 1, 10_000_000, rebuilt_to=5)


def unused_store(made):
    set_aside(made.data_directory(1))
    note(made, 1, b"has past", b"1")


def older_copy(made):
    known(made, 0, 2)


def wrong_disk(made):
    note(made, 1, b"starts", msgpack.packb((3, True, [1])))


def damaged_row(made, server=1):
    with opened(made, server) as store:
        store._damage(1)
        store.commit()


def unnoticed_damage(made):
    rows = stored_rows(directory := made.data_directory(1))
    replace_rows(directory, [(next(key for key, _ in rows if key.startswith(b"r")), b"short")])


def proven_lie(made):
    proof = {"server": 1, "proof": True, "evidence": "wrong-answer", "count": 1, "first": 1, "last": 2}
    proofs.remember(made, [0] * made.n, [proof | {"text": "t", "told_by": "/m"}])


DISKS = [zeroed_database, truncated_database, lost_log, power_cut, unused_store, older_copy, wrong_disk]


@pytest.mark.parametrize("fault", [*DISKS, unfinished_rebuild, damaged_row, unnoticed_damage, proven_lie])
def test_a_fault_of_another_server_forbids_it(made, fault):
    fault(made)
    assert (is_accepted(made, 2), is_accepted(made, 1)) == (False, True)


def test_a_rebuild_has_ended_a_proof(made):
    proven_lie(made)
    began(made, 1, 10_000_000)
    assert is_accepted(made, 2)


def test_one_of_several_faulty_servers_may_be_replaced(made):
    proven_lie(made)
    damaged_row(made, 0)
    assert (is_accepted(made, 0), is_accepted(made, 1)) == (False, True)


def test_a_machine_without_the_servers_folders_cannot_tell(made):
    shutil.rmtree(made.directory / "servers")
    assert not is_accepted(made, 2)


@pytest.mark.parametrize("are_here", [True, False])
def test_a_cluster_that_was_mounted_is_not_new(tmp_path, monkeypatch, are_here):
    """Its servers run from bundles, so their folders here are as ``qunfs init`` left them."""
    made = cluster.create(tmp_path / "c", b=0, t=1)
    monkeypatch.setattr(cluster.Cluster, "is_here", lambda *_: are_here)
    assert is_accepted(made, 2)
    log_directory(made).mkdir()
    (log_directory(made) / "mount-m.log").touch()
    assert not is_accepted(made, 2)
