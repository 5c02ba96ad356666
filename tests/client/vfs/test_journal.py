"""The journal's file.  The two samples were written by a real mount of the commit in their names."""

import errno
import fcntl
import os
import struct
import zlib
from pathlib import Path

import pytest

from qunfs.client.vfs import journal as journal_module
from qunfs.client.vfs.journal import NAME, JournalFile, seal_abandoned
from qunfs.protocol.model.errors import LocalError
from tests.support import journal_samples

SEALED = journal_samples.SEALED.replace(b"journal 1", b"journal 3", 1)
KILLED = Path(__file__).with_name("journal-040ff6c-killed").read_bytes()
METHODS = ["dir.create", "attr.setattr", "dir.rename", "dir.symlink", "dir.mkdir", "dir.rmdir"]
OF_THIS_BOOT = b"qunfs mount journal 3 " + Path("/proc/sys/kernel/random/boot_id").read_bytes()


def unsealed(data):
    return OF_THIS_BOOT + data.partition(b"\n")[2]


def read(folder, data):
    (folder / NAME).unlink(missing_ok=True)
    (folder / NAME).write_bytes(data)
    return JournalFile(folder).backlog()


def kept(folder):
    return JournalFile(folder).backlog().records()


@pytest.fixture
def records(tmp_path):
    found = read(tmp_path, SEALED).records()
    (tmp_path / NAME).unlink()
    return found


@pytest.fixture
def journal(tmp_path):
    made = JournalFile(tmp_path)
    yield made
    made.close([])


@pytest.mark.parametrize("data", [SEALED, unsealed(KILLED)], ids=["sealed", "killed"])
def test_its_updates_are_read(tmp_path, data):
    assert [entry.member.method for entry in read(tmp_path, data).entries] == METHODS


def test_records_are_appended_and_replaced(tmp_path, journal, records):
    assert not journal.append(records[0])
    assert journal.rewrite(records[:1])
    assert journal.append(records[1])
    assert kept(tmp_path) == records[:2]
    assert journal.rewrite(records[2:3])
    assert journal.append(records[3])
    assert kept(tmp_path) == records[2:4]
    journal.close([])
    assert os.listdir(tmp_path) == []


@pytest.mark.full
def test_a_record_that_was_cut_short_is_left_out(tmp_path, records):
    data = unsealed(SEALED)
    counts = []
    for length in range(len(OF_THIS_BOOT), len(data) + 1):
        found = read(tmp_path, data[:length]).records()
        assert found == records[: len(found)]
        counts.append(len(found))
    assert counts == sorted(counts)
    assert counts[-2:] == [len(records) - 1, len(records)]


def test_a_sealed_journal_that_was_cut_short_is_damaged(tmp_path):
    with pytest.raises(LocalError, match="damaged"):
        read(tmp_path, SEALED[:-1])


@pytest.mark.full
@pytest.mark.parametrize("data", [SEALED, unsealed(SEALED)], ids=["sealed", "unsealed"])
def test_damage_to_any_byte_is_noticed(tmp_path, data):
    for at in range(len(data)):
        with pytest.raises(LocalError, match=r"damaged|another release"):
            read(tmp_path, data[:at] + bytes([data[at] ^ 0x80]) + data[at + 1 :])


@pytest.mark.parametrize("record", [b"\xc1", b"\x01", b"\x80", b"\x93\x02\x05\xc4\x00", b"\x93\x00\xc4\x01x\x90"])
def test_a_record_that_makes_no_sense_is_damage(tmp_path, record):
    with pytest.raises(LocalError, match="damaged"):
        read(tmp_path, OF_THIS_BOOT + struct.pack(">II", len(record), zlib.crc32(record)) + record)


@pytest.mark.parametrize(
    "data", [b"", bytes(4096), b"qunfs mount journal 3 00000000-0000-0000-0000-000000000000\nanything"], ids=len
)
def test_what_a_power_cut_leaves_does_not_count(tmp_path, caplog, data):
    assert not read(tmp_path, data).entries
    assert "before the machine restarted" in caplog.text


@pytest.fixture
def killed(tmp_path, monkeypatch):
    """A folder that a killed mount has left, and the header that its journal had at each sync of the disk."""
    (tmp_path / "store").touch()
    (tmp_path / NAME).write_bytes(unsealed(KILLED))
    headers = []
    monkeypatch.setattr(
        journal_module,
        "sync_file_system",
        lambda _: headers.append((tmp_path / NAME).read_bytes()[: len(OF_THIS_BOOT)]),
    )
    return headers


def test_a_killed_mounts_journal_survives_a_reboot_once_it_is_sealed(tmp_path, killed, monkeypatch):
    seal_abandoned(tmp_path)
    assert killed == [OF_THIS_BOOT]
    monkeypatch.setattr(journal_module, "boot_id", lambda: "00000000-0000-0000-0000-000000000000")
    assert [entry.member.method for entry in JournalFile(tmp_path).backlog().entries] == METHODS


def test_the_journal_of_a_running_mount_is_not_sealed(tmp_path, killed):
    with (tmp_path / "store").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(BlockingIOError):
            seal_abandoned(tmp_path)
    assert not killed
    assert (tmp_path / NAME).read_bytes() == unsealed(KILLED)


def test_another_format_is_refused(tmp_path):
    with pytest.raises(LocalError, match="another release"):
        read(tmp_path, SEALED.replace(b"journal 3", b"journal 4"))


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EROFS])
def test_a_failed_write_leaves_what_was_there(tmp_path, journal, records, monkeypatch, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    journal.rewrite(records[:1])
    with monkeypatch.context() as patched:
        patched.setattr(os, "write", fail)
        assert not journal.append(records[1])
        assert not journal.rewrite(records)
        assert not journal.close(records)
    assert kept(tmp_path) == records[:1]
    assert os.listdir(tmp_path) == [NAME]
