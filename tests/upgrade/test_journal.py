"""Old journals are read and made fit to send.  A real mount of the commit in its name wrote each sample."""

from pathlib import Path

import pytest

from qunfs.client.delegation.conflicts import with_stake
from qunfs.client.delegation.write_back_queue import Backlog, QueuedUpdate
from qunfs.client.vfs.journal import NAME, JournalFile
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update_batching import as_member
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocol_numbers import FIRST, OLDEST, PROTOCOL
from qunfs.upgrade.journal import convert, read_backlog
from tests.support.delegation_calls import FILE, NEW, SERVERS, chmod, create
from tests.support.journal_samples import SEALED
from tests.support.memory_journal import MemoryJournal

WITH_BLOCKS = Path(__file__).with_name("journal-2b3e958-sealed").read_bytes()


def read(folder, data):
    (folder / NAME).write_bytes(data)
    return read_backlog(JournalFile(folder), SERVERS)


@pytest.mark.quick
def test_format_1_is_read_only_here_and_left_as_it_is(tmp_path):
    methods = [entry.member.method for entry in read(tmp_path, SEALED).entries]
    assert methods == ["dir.create", "attr.setattr", "dir.rename", "dir.symlink", "dir.mkdir", "dir.rmdir"]
    assert (tmp_path / NAME).read_bytes() == SEALED
    with pytest.raises(LocalError, match="another release"):
        JournalFile(tmp_path).backlog()


def test_format_2_is_read_and_gets_stakes(tmp_path):
    found = read(tmp_path, WITH_BLOCKS)
    assert [(entry.member.method, entry.is_held) for entry in found.entries] == [
        ("attr.commit", True),
        ("dir.rename", False),
    ]
    assert list(found.entries[0].blocks.values()) == [b"one"]
    assert found.entries[0].member.stake == found.entries[0].member.home
    JournalFile(tmp_path).close(found.records())
    assert (tmp_path / NAME).read_bytes().startswith(b"qunfs mount journal 3 sealed\n")
    assert JournalFile(tmp_path).backlog().records() == found.records()
    assert (tmp_path / NAME).stat().st_mode & 0o777 == 0o600


def test_outdated_updates_are_raised():
    journal = MemoryJournal()
    backlog = Backlog(journal)
    calls = [chmod(FILE, 0o600), create(ROOT, b"new", NEW), chmod(FILE, 0o640)]
    for call, protocol in zip(calls, (FIRST, OLDEST - 1, PROTOCOL), strict=True):
        assert backlog.add(QueuedUpdate(with_stake(as_member(call, 5, protocol)), call.fresh, b"", 0.0), SERVERS)
    backlog.finish(0, as_member(chmod(FILE, 0o604), 5, FIRST))

    convert(replayed := Backlog(None, journal.records), SERVERS)
    assert [entry.member for entry in replayed.entries] == [
        as_member(chmod(FILE, 0o604), 5, OLDEST),
        with_stake(as_member(calls[1], 5, OLDEST)),
        with_stake(as_member(calls[2], 5, PROTOCOL)),
    ]
