"""Released methods, keywords and functions do their work through today's code."""

import errno
from ipaddress import ip_address
from pkgutil import resolve_name
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.cli.formats import formats
from qunfs.compat.old_names import MEMBERS
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.monitor_list import MonitorList
from qunfs.nfsd.locks.owners import AddressPair, Host, LockOrigin, Owner, Quota
from qunfs.nfsd.locks.shares import Share, Shares
from qunfs.objects.permissions import READ
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL
from qunfs.vfs.errors import StatusError
from tests.compat.promise import signatures
from tests.support.file_layers import blocks, mount

__all__ = ["blocks", "mount"]


HOST = Host(ip_address("127.0.0.1"), b"ann")


def quota():
    return Quota("things", 9, 9)


def test_every_renamed_member_leads_to_one_that_exists():
    for old, new in MEMBERS.items():
        cls = resolve_name(old.rpartition(".")[0])
        assert hasattr(cls, new) or f".{new}" in signatures.describe("", cls), old


async def test_renamed_methods_and_keywords_work():
    room = resolve_name("qunfs.nfsd.room:Room")
    whole = room(10, parent=None)
    part = room(5, around=whole)
    await part.take(3)
    part.give(1)
    assert (whole.held, part.is_wanted_around) == (2, False)


def test_hosts_are_added_and_written_without_boots(tmp_path):
    MonitorList(tmp_path, quota()).add(HOST)
    assert MonitorList(tmp_path, quota()).hosts == {HOST}
    other = frozenset([HOST._replace(address=HOST.address + 1)])
    MonitorList(tmp_path, quota()).write(other)
    assert MonitorList(tmp_path, quota()).hosts == other


def test_a_type_error_inside_a_call_is_not_taken_for_an_old_call(tmp_path):
    with pytest.raises(TypeError, match="unhashable"):
        MonitorList(tmp_path, quota()).add([], None)


def test_shares_list_their_hosts():
    shares = Shares(quota())
    shares.share(1, Owner(HOST, 1, b""), Share(1, 0, LockOrigin()))
    assert shares.hosts() == {HOST}


async def test_callbacks_take_a_bare_address():
    callbacks = Callbacks("127.0.0.1", 0)
    callbacks._rpc_client = connect = Mock(side_effect=ConnectionRefusedError)
    assert not await callbacks.restarted(HOST.address, 1)
    assert not await callbacks.restarted(address=HOST.address, state=1, must_hear=False)
    assert not await callbacks.can_hear(HOST.address)
    await callbacks.result(address=HOST.address, procedure=1, result=b"")
    assert [call.args[0] for call in connect.call_args_list] == [AddressPair(HOST.address)] * 4


def test_removed_functions_answer_as_before(tmp_path):
    made = cluster.create(tmp_path / "c", b=0)
    assert resolve_name("qunfs.admin.starting:running_here")(loaded=made) == []
    assert resolve_name("qunfs.admin.upkeep_beside:start")(made) is None
    assert resolve_name("qunfs.admin.resize_status:in_use")(made, None) is made
    assert resolve_name("qunfs.admin.health:verdict")(tmp_path, None, 1).health.name == "UNKNOWN"
    assert resolve_name("qunfs.cluster.history:differences")(made, made) == ""
    assert resolve_name("qunfs.cluster.snapshots:Drop")(1, since=2).since == 2
    assert list(map(resolve_name("qunfs.cluster.times:seconds_of"), ["90m", "soon", 5])) == [5400, None, None]


def test_the_version_names_every_older_protocol_and_data_format():
    assert all(str(protocol) in formats()["wire"] for protocol in range(OLDEST, PROTOCOL + 1))
    assert "qunfs 3, qunfs 4, qunfs 5" in formats()["replica data"]


def test_a_class_with_a_renamed_field_is_still_a_type():
    drop = resolve_name("qunfs.cluster.snapshots:Drop")
    assert isinstance(drop(1, since=2), drop | None)


def test_access_checks_need_no_acl():
    need, who = resolve_name("qunfs.fuse_client.callers:Need")(1, READ), Credentials(7, 7)
    assert not need.is_met(0o640, 0, 50, who)
    assert need.is_met(0o640, 0, 50, need.explained(0o640, 0, 50, who))


@pytest.mark.full
async def test_sync_reports_lost_writes_once(mount):
    here = mount()
    handle = await here.open(await here.create())
    here.files.errors.add(handle.file.object, OSError(errno.EIO, "lost"))
    with pytest.raises(StatusError):
        await here.io.sync(handle.file)
    await here.io.sync(handle.file)
