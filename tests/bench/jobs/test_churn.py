"""The churned files stay as many, and their check finds a wrong one."""

import pytest

from qunfs.bench.jobs.churn import ChurnWorkload
from qunfs.protocol.model.errors import LocalError


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda path: path.unlink(), "not listed"),
        (lambda path: path.with_name("f0").touch(), "it was removed"),
        (lambda path: path.write_bytes(path.read_bytes()[::-1]), "that were written"),
    ],
)
def test_churn_keeps_the_number_of_files_and_notices_a_wrong_one(tmp_path, spoil, said):
    churn = ChurnWorkload(tmp_path, 120)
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
