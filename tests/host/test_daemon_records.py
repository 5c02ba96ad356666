"""The stored form of a daemon's record."""

import pytest

from qunfs.host import daemon_records
from qunfs.host.daemon_records import Cause, Record, Stage

FIRST_FORMAT = (
    '{"pid": 7, "since": 1.5, "stage": "serving", "launch": ["qunfs.cli.main", "serve"], '
    '"options": ["--durability", "async"], "variables": {"QUNFS_LISTEN": "::"}, "version": 3, "reads": 2, '
    '"refused": "why", "files_gone": true, "failure": "no disk", "message": "what", "deaths": 4, "cause": "Aborted", '
    '"boot": "b", "oom_kills": 5}'
)


def test_the_first_format_is_read_and_written(tmp_path):
    (path := tmp_path / "server-0.json").write_text(f"{FIRST_FORMAT}  \nFatal Python error: Aborted\n")
    state, record = daemon_records.read(path)
    assert (record.stage, record.failure, record.options) == (Stage.SERVING, Cause.NO_DISK, ("--durability", "async"))
    assert state.rest == b"Fatal Python error: Aborted"
    daemon_records.leave(path, record)
    assert path.read_text().strip() == FIRST_FORMAT


@pytest.mark.parametrize("text", ["", "{", '{"pid": -1}', '{"stage": "x"}', '{"options": ["\\u0000"]}'])
def test_a_damaged_record_has_the_defaults_and_keeps_no_daemon_from_starting(tmp_path, text):
    (path := tmp_path / "server-0.json").write_text(text)
    assert daemon_records.read(path).record == Record()
    with daemon_records.claimed(path, version=2):
        assert daemon_records.read(path).record.version == 2
