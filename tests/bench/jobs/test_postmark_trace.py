from pathlib import Path

import pytest

from qunfs.bench.jobs import postmark_program, postmark_trace
from qunfs.bench.jobs.postmark_program import Phase
from qunfs.bench.jobs.postmark_trace import ActionKind
from qunfs.protocol.model.errors import LocalError
from tests.support.postmark_counts import STANDARD_COUNTS


@pytest.mark.full
@pytest.mark.parametrize(("files", "transactions"), [(10, 10), (20, 60), (37, 400), (100, 3000)])
def test_the_actions_are_postmarks(tmp_path: Path, files: int, transactions: int) -> None:
    (tmp_path / "run").mkdir()
    result = postmark_program.run(tmp_path / "run", tmp_path, files, transactions)
    assert postmark_trace.counts(files, transactions) == result.counts


@pytest.mark.full
def test_a_size_is_refused_exactly_if_postmark_runs_out_of_files(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    assert postmark_trace.counts(5, 11) == postmark_program.run(tmp_path / "run", tmp_path, 5, 11).counts
    with pytest.raises(LocalError, match="runs out of files after 11 transactions if it begins with 5; give fewer"):
        postmark_trace.counts(5, 12)
    with pytest.raises(LocalError, match="has run out of files; give fewer transactions or more files"):
        postmark_program.run(tmp_path / "run", tmp_path, 5, 12)


def test_the_standard_size() -> None:
    assert postmark_trace.counts(5000, 20000) == STANDARD_COUNTS


def test_actions_fit_together() -> None:
    sizes: dict[str, int] = {}
    phases = []
    for action in postmark_trace.actions(50, 500):
        phases.append(action.phase)
        if action.kind is ActionKind.CREATE:
            assert action.name not in sizes
            assert postmark_trace.BYTES_MIN <= action.size < postmark_trace.BYTES_MAX
            sizes[action.name] = action.size
        elif action.kind is ActionKind.APPEND:
            assert sizes[action.name] < action.size <= postmark_trace.BYTES_MAX
            sizes[action.name] = action.size
        elif action.kind is ActionKind.READ:
            assert sizes[action.name] == action.size
        else:
            del sizes[action.name]
        assert (action.transaction is not None) == (action.phase is Phase.TRANSACTIONS)
    assert not sizes
    assert phases == sorted(phases, key=list(Phase).index)
