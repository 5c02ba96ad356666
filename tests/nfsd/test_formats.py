"""What outlasts a server, in the bytes of the formats that formats.md lists.  A new format gets new tests."""

from ipaddress import ip_address

import pytest

from qunfs.nfsd.handles import Handles, load_key
from qunfs.nfsd.locks.monitor_list import MonitorList
from qunfs.nfsd.locks.owners import Host, Quota
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from tests.nfsd.in_process import rows_of, site
from tests.support.nfs_caller import ok

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["site"]

THEN = 4_000_000_000 * 10**9
RECEIPT = {
    "006f70": "00000000000000000000000000000001",
    "006f710000000000000000": "3782dace9d9003e8006f7200000000000003e88053f04c625aa586cb3be6cf6efab272",
    "006f7200000000000003e88053f04c625aa586cb3be6cf6efab272": (
        "3782dace9d9003e89300cf4db9758a08577eb192930193cd1000cf3782dace9d900000cf3782dace9d900000c44102000001ff00"
        "0000030000000000000000000000000000100000000000000000003782dace9d9000003782dace9d9003e83782dace9d9003e800"
        "0000000000000093cf4db9758a08577eb1c0c44102000001e800000002000003e800000064000000000000100000000000000000"
        "003782dace9d9003e83782dace9d9003e83782dace9d9003e80000000000000000"
    ),
}
"""The rows that :func:`make_directory` leaves; the last key ends with the call's tag."""
MADE = "39b7bbeb109682b700000000000000014db9758a08577eb16ff9bc74ccfdc02efefb2111"


def test_the_key_and_handles_of_6e3f9e7(tmp_path):
    (tmp_path / "nfs.key").write_bytes(b"000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n")
    handle = bytes.fromhex("c884d841f0623aeb 0000000000000002 0102030405060708 baa59f9eec699e66d67528a2")
    handles = Handles(load_key(tmp_path), [b"/home"])
    assert handles.open_untrusted(handle) == (b"/home", 2, 0x0102030405060708)
    assert handles.make(b"/home", 2, 0x0102030405060708) == handle


def test_the_list_of_lock_holders_of_7d482ee_and_9489ef97(tmp_path):
    text = b'{"format": 1, "state": %d, "hosts": [["192.0.2.7", "ann"], ["::1", "b\\u00ff"]]}\n'
    (path := tmp_path / "lock-clients.json").write_bytes(text % 2000000001)
    found = MonitorList(tmp_path, Quota("hosts", 9, 9))
    assert found.hosts == {Host(ip_address("192.0.2.7"), b"ann"), Host(ip_address("::1"), b"b\xff")}
    found.renew_state()
    assert path.read_bytes().startswith((text % found.state)[:-2]), "older programs still find their fields"


def test_the_list_with_server_addresses_and_lost_locks(tmp_path):
    text = (
        b'{"format": 1, "state": %d, "hosts": [], "clients": [{"address": "192.0.2.7", "server": "192.0.2.1", '
        b'"boot": [3, 4045], "names": ["ann"], '
        b'"lost": [["ann", "0123456789abcdef", 7, 1000, 99, 10, 20, 3, true, 0]]}]}\n'
    )
    (path := tmp_path / "lock-clients.json").write_bytes(text % 2000000001)
    found = MonitorList(tmp_path, Quota("hosts", 9, 9))
    ann = Host(ip_address("192.0.2.7"), b"ann", ip_address("192.0.2.1"))
    assert (found.hosts, found.boots) == ({ann}, {ann.link: (3, 4045)})
    assert [(*lock[:4], lock.uid) for lock in found.lost] == [
        (99, (ann, 7, bytes.fromhex("0123456789abcdef")), 10, 20, 1000)
    ]
    found.renew_state()
    assert path.read_bytes() == text % found.state


async def make_directory(site, xid=7):
    who = site.start().but(uid=1000, gid=100, groups=(4, 5), xid=xid)
    return ok(await who.mkdir(await who.top(), b"d", {"mode": 0o750}))


async def test_a_receipt_of_da8b71c_is_honoured_and_goes_when_it_is_old(site):
    for key, value in RECEIPT.items():
        site.state.put(ROOT, bytes.fromhex(key), bytes.fromhex(value))
    site.state.now, before = THEN, site.state.dump()
    assert (await make_directory(site)).handle.hex() == MADE
    assert site.state.dump() == before
    site.state.now += 1501 * 10**9
    await make_directory(site, xid=8)
    assert RECEIPT.keys() & {key.hex() for key, _ in rows_of(site.state)} == {"006f70"}


async def test_receipts_are_made_as_by_da8b71c(site):
    for key, value in genesis_rows(0, 0, 0o777, THEN)[ROOT].items():
        site.state.put(ROOT, key, value)
    site.state.now = THEN
    await make_directory(site)
    assert {key.hex(): value.hex() for key, value in rows_of(site.state)} == RECEIPT
