"""The number of a log's last record, as protocol 18 stores it."""

from qunfs.server.last_record import read_last_record

IDENTITY = bytes(range(16))
STORED = bytes.fromhex("000102030405060708090a0b0c0d0e0f 0000000000000102 fb118f2b").ljust(4096, b"\0")


def test_it_is_read_for_its_own_log_only(tmp_path):
    (tmp_path / "journal.last").write_bytes(STORED)
    assert read_last_record(tmp_path / "journal", IDENTITY) == 258
    assert read_last_record(tmp_path / "journal", bytes(16)) == 0
