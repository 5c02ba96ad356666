"""A dump is not replaced by a worse one without a question."""

from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.maintenance.dump.replacing import is_better_than_salvaged, lacks_api_data_of
from qunfs.maintenance.dump.writing import DumpStats
from tests.support.clusters import running
from tests.support.upkeep_cluster import said_here

STORED = Path(__file__).with_name("dump-protocol-18.jsonl")
WHOLE = DumpStats(True, names=1, own_objects=1, registers=1)


def test_registers_and_objects_cannot_vanish() -> None:
    assert not lacks_api_data_of(WHOLE, STORED)
    assert lacks_api_data_of(replace(WHOLE, registers=0), STORED)
    assert lacks_api_data_of(replace(WHOLE, own_objects=0), STORED)


def test_a_dump_of_one_moment_is_better_than_an_uncertain_or_empty_salvage(tmp_path: Path) -> None:
    uncertain = tmp_path / "uncertain"
    uncertain.write_bytes(STORED.read_bytes().replace(b'"moment":true', b'"moment":false'))
    assert not is_better_than_salvaged(STORED, WHOLE)
    for worse in (replace(WHOLE, is_consistent=False), replace(WHOLE, left_out=1), replace(WHOLE, names=0)):
        assert is_better_than_salvaged(STORED, worse)
        assert not is_better_than_salvaged(uncertain, worse)


@pytest.mark.parametrize("data", [b"", b"\xff\n", b"[]\n"])
def test_other_files_are_no_dumps(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "other").write_bytes(data)
    for file in (tmp_path / "other", tmp_path / "absent", tmp_path):
        assert not lacks_api_data_of(DumpStats(False), file)
        assert not is_better_than_salvaged(file, DumpStats(False))


@pytest.mark.full
def test_the_command_keeps_a_dump_that_has_only_registers_and_objects(tmp_path: Path) -> None:
    dump = tmp_path / "dump"
    good = b"".join(STORED.read_bytes().splitlines(keepends=True)[:3])
    dump.write_bytes(good)
    with running(tmp_path / "c", b=0) as made:
        said_here("dump", made.directory, dump, code=1)
    said_here("dump", made.directory, dump, "--salvage", code=1)
    assert dump.read_bytes() == good
    said_here("dump", made.directory, dump, "--salvage", "--yes")
    assert dump.read_bytes() != good
