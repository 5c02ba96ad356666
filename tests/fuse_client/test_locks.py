"""How a mount tells which kind of lock a thread waits for."""

import fcntl

import pytest

from qunfs.fuse_client import locks


@pytest.mark.parametrize(("command", "is_ofd"), [(b"0x26", True), (b"0x7", False)])
async def test_python_need_not_have_the_constant_for_ofd_locks(monkeypatch, command, is_ofd):
    monkeypatch.delattr(fcntl, "F_OFD_SETLKW", raising=False)
    monkeypatch.setattr(locks, "call_of", lambda _: b"72 0x3 " + command)
    assert await locks._waits_for_ofd_lock(1) == is_ofd
