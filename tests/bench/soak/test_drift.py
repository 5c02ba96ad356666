"""The parts of a soak that need no cluster: its check of files, and its ratios."""

import pytest

from qunfs.bench.soak.churn import ChurnWorkload
from qunfs.bench.soak.drift import TOMBSTONE_BYTES, drift
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_results import sample


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda path: path.unlink(), "not listed"),
        (lambda path: path.with_name("f0").touch(), "it was removed"),
        (lambda path: path.write_bytes(path.read_bytes()[::-1]), "that were written"),
    ],
)
def test_churn_keeps_the_number_of_files_and_notices_a_wrong_one(tmp_path, spoil, said):
    churn = ChurnWorkload(tmp_path)
    for _ in range(120):
        churn.grow()
    first = set(tmp_path.glob("*/*"))
    for _ in range(100):
        churn.transaction()
    churn.check()
    live = set(tmp_path.glob("*/*"))
    assert len(live) == 120
    assert len(live - first) > 50
    spoil(min(live))
    with pytest.raises(LocalError, match=said):
        churn.check()


def test_the_last_sixth_is_compared_with_the_second():
    second = [sample(100, 50, 10), sample(300, 70, 10)]
    last = [sample(100, 90, 12 + TOMBSTONE_BYTES, tombstones=10**6)] * 2
    rows = {row["what"]: row for row in drift([*[sample(1, 1, 1)] * 2, *second, *[sample(1, 1, 1)] * 6, *last])}
    assert rows["operations/s"] == {"what": "operations/s", "second": 200, "last": 100, "ratio": 0.5}
    assert rows["operations per CPU second"]["ratio"] == 0.5
    assert [rows[f"memory of {whose}, MB"]["ratio"] for whose in ("replicas", "mount", "all")] == [1.5, 1, 1.3]
    assert rows["disk of replicas, MB"]["ratio"] == 1.2
    assert "disk of block servers, MB" not in rows
    assert drift(second) == []


@pytest.mark.parametrize(("passthrough", "ratio"), [(500, 1), (1000, 0.5)])
def test_a_machine_that_gets_slower_is_told_from_a_file_system_that_does(passthrough, ratio):
    last = sample(100, 1, 1) | {"passthrough_ops_per_s": passthrough}
    rows = {row["what"]: row["ratio"] for row in drift([*[sample(200, 1, 1)] * 5, last])}
    assert (rows["operations/s"], rows["speed, % of the passthrough's"]) == (0.5, ratio)
