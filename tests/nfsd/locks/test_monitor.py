"""Reboots of clients, restarts of the server, and the monitor list between them."""

import json
from dataclasses import replace
from ipaddress import ip_address

import pytest

from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.monitor_list import FILE_NAME, BootId, MonitorList
from qunfs.nfsd.locks.owners import AddressPair, Host, Quota
from qunfs.nfsd.rpc import Peer
from qunfs.nfsd.xdr import opaque, uints
from qunfs.protocol.model.errors import LocalError
from tests.support.nlm_client import BLOCKED, COOKIE, DENIED, FAILED, GRACE, GRANTED, NLM, NOLOCKS, NSM, regains
from tests.support.programs import until

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


def listed(site) -> list[str]:
    return [name for _, name in json.loads((site.folder / FILE_NAME).read_text())["hosts"]]


async def test_a_reboot_ends_that_machines_earlier_locks_only(site):
    async with site.serving() as (ann, bob):
        await ann.lock(0, 1)
        await replace(ann, state=5).lock(1, 1)
        await replace(ann, name=b"neighbour").lock(2, 1)
        await bob.notify(b"ann", 5)
        assert await bob.lock(0, 1, block=True) == BLOCKED
        await ann.notify(b"ANN.example.org", 5)
        await site.bobs.next()
        assert [await bob.lock(at, 1) for at in range(3)] == [GRANTED, DENIED, DENIED]


async def test_a_namesake_in_another_domain_keeps_its_locks(site):
    async with site.serving() as (ann, bob):
        await replace(ann, name=b"web.one.example").lock(0, 1)
        await replace(ann, name=b"web.other.example").lock(1, 1)
        for name in (b"web.one.example", b"web"):  # sm-notify sends both
            await ann.notify(name, 5)
        assert [await bob.lock(at, 1) for at in range(2)] == [GRANTED, DENIED]


async def test_on_a_secure_export_only_root_can_tell_of_a_reboot(site):
    async with site.serving() as (ann, bob):
        answer = site.server.dispatcher.answer_untrusted
        root = Peer(ip_address(ann.address), 700)
        await answer(ann.message(NLM, 2, COOKIE + replace(ann, file=site.handle(b"/secure")).locking()), root)
        await ann.notify(b"ann", 5)
        assert await bob.lock() == DENIED
        await answer(ann.message(NSM, 6, opaque(b"ann") + uints(5)), root)
        assert await bob.lock() == GRANTED


async def test_after_restarts_only_former_holders_may_lock(site):
    async with site.serving() as (ann, _):
        await ann.lock()
        assert listed(site) == ["ann"]
    for reclaims in (False, True):
        earlier = site.locks.state
        async with site.serving() as (ann, bob):
            assert site.locks.state > earlier
            assert await site.anns.next() == (6, opaque(b"127.0.0.1") + uints(site.locks.state | 1))
            assert (await ann.call(NSM, 1, opaque(b""))).rest() == uints(0, site.locks.state)
            assert await bob.lock() == await bob.test() == await bob.share(0, 1) == await ann.lock() == GRACE
            assert not await regains(site.locks, bob)
            if reclaims:
                assert await regains(site.locks, ann)


async def test_a_reclaim_needs_the_export_and_one_that_loses_is_logged(site, caplog):
    async with site.serving() as (ann, bob):
        assert await ann.lock(0, 1) == await bob.lock(1, 1) == GRANTED
    async with site.serving() as (ann, bob):
        for export in (b"/secure", b"/far"):
            assert await replace(ann, file=site.handle(export)).lock(0, 1, reclaim=True) == FAILED
        assert not await regains(site.locks, replace(ann, file=site.handle(b"/ro"), svid=2), 0, 1)
        assert await regains(site.locks, ann, 0, 1)
        assert not await regains(site.locks, bob, 0, 1)
    assert f"{bob.address} has lost a lock" in caplog.text


async def test_a_notification_is_repeated_until_it_is_heard(site, caplog, monkeypatch):
    monkeypatch.setattr("qunfs.nfsd.locks.manager.NOTIFY_AGAIN_S", 0.01)
    async with site.serving() as (ann, _):
        await ann.lock()
    port = site.anns.told_port
    site.anns.told_port = 0
    async with site.serving():
        await until(lambda: "cannot be told to reclaim" in caplog.text)
        site.anns.told_port = port
        await site.anns.next()


async def test_who_misses_one_grace_period_cannot_reclaim_in_the_next(site):
    async with site.serving() as (ann, _):
        await ann.lock()
    async with site.serving(grace_s=0) as (ann, bob):
        await until(lambda: not site.locks.in_grace)
        assert not await regains(site.locks, ann, 0, 1)
        assert await bob.lock() == GRANTED
        assert listed(site) == ["bob"]
    async with site.serving() as (ann, _):
        assert not await regains(site.locks, ann, 1, 1)


async def test_there_is_no_grace_period_when_nobody_had_locks(site, monkeypatch):
    async with site.serving() as (ann, _):
        assert await ann.lock() == await ann.unlock() == GRANTED
    monkeypatch.setattr("qunfs.nfsd.locks.manager.SWEEP_S", 0.01)
    async with site.serving() as (ann, bob):
        assert await bob.lock() == await bob.unlock() == await ann.lock() == GRANTED
        await until(lambda: listed(site) == ["ann"])


async def test_a_lockd_is_known_by_its_answer(site):
    port = site.anns.told_port
    callbacks = Callbacks("127.0.0.1", port)
    ann = AddressPair(ip_address("127.0.21.2"))
    assert await callbacks.lockd_port(ann, 0) == port
    site.anns.told_port = 0
    assert [await callbacks.lockd_port(ann, last) for last in (0, port)] == [0, port]


async def test_a_client_that_could_not_be_told_of_a_restart_gets_no_lock(site, caplog):
    async with site.serving() as (ann, bob):
        site.locks.is_advertised = True
        site.anns.told_port = 0
        assert await ann.lock() == await ann.lock(block=True) == NOLOCKS
        assert await bob.lock() == GRANTED
    assert f"{ann.address} cannot be told of a restart, so it gets no locks" in caplog.text


async def test_no_lock_is_granted_that_could_not_be_reclaimed(site):
    async with site.serving() as (ann, bob):
        (site.folder / FILE_NAME).mkdir()
        assert await ann.lock() == FAILED
        (site.folder / FILE_NAME).rmdir()
        assert await bob.lock() == GRANTED


def test_format_1_is_read_and_any_name_survives(tmp_path):
    (tmp_path / FILE_NAME).write_text('{"format": 1, "state": 2000000001, "hosts": [["::1", "ann"]]}')
    odd = Host(ip_address("192.0.2.1"), bytes(range(255)))
    MonitorList(tmp_path, Quota("hosts", 9, 9)).add(odd, BootId())
    again = MonitorList(tmp_path, Quota("hosts", 9, 9))
    assert (again.state, again.hosts) == (2000000005, {odd, Host(ip_address("::1"), b"ann")})


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "{}",
        '{"format": 2}',
        '{"format": 1, "state": 1, "hosts": [["a", 1]]}',
        '{"format": 1, "state": 1, "hosts": [], "clients": [{"address": "::1"}]}',
        pytest.param("[" * 9999, id="deep"),
    ],
)
def test_a_list_that_is_not_understood_is_not_taken_for_empty(tmp_path, text):
    (tmp_path / FILE_NAME).write_text(text)
    with pytest.raises(LocalError, match=f"{FILE_NAME} .*remove it"):
        MonitorList(tmp_path, Quota("hosts", 9, 9))
