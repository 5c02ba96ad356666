"""The workloads of the NFS benchmark in an ordinary directory: they do what they count, and notice wrong files."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.bench.harness.closed_loop import LatencyRecorder, Schedule
from qunfs.bench.workloads.nfs_server.client import opened
from qunfs.bench.workloads.nfs_server.workloads import Directory, Worker, check, contents
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.bench.workloads.postmark.postmark_trace import ActionKind
from qunfs.protocol.model.errors import LocalError


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Directory]:
    monkeypatch.setattr("os.fsync", lambda fd: None)
    with opened(None, str(tmp_path)) as made:
        yield made


def work(worker: Worker, operation: str, times: int) -> Worker:
    once = worker.prepare(operation)
    for _ in range(times):
        once()
    return worker


def test_transactions_are_postmarks(directory: Directory, tmp_path: Path) -> None:
    worker = work(Worker(directory, 0, 30), "transaction", 50)
    kinds = [action.kind for action in postmark_trace.actions(30, 50) if action.transaction is not None]
    created = kinds.count(ActionKind.CREATE)
    deleted = kinds.count(ActionKind.DELETE)
    assert worker.updates == 2 * created + kinds.count(ActionKind.APPEND) + deleted
    assert len(worker.sizes) == 30 + created - deleted
    check(tmp_path, worker.sizes)


@pytest.mark.parametrize("operation", ["getattr", "create", "transaction"])
def test_clients_share_a_directory_and_never_run_out(directory: Directory, tmp_path: Path, operation: str) -> None:
    one, other = (work(Worker(directory, number, 1), operation, 40) for number in range(2))
    check(tmp_path, one.sizes | other.sizes)


@pytest.mark.parametrize("operation", ["getattr", "transaction"])
def test_a_wrong_answer_ends_the_run(directory: Directory, tmp_path: Path, operation: str) -> None:
    once = Worker(directory, 0, 30).prepare(operation)
    for file in tmp_path.iterdir():
        file.write_bytes(b"wrong")
    with pytest.raises(LocalError, match="bytes"):
        [once() for _ in range(20)]


@pytest.mark.parametrize("sizes", [{"a": 9}, {"a": 9, "b": 0, "c": 0}, {"a": 10, "b": 0}, {"a": 9, "b": 9}])
def test_wrong_files_fail_the_check(tmp_path: Path, sizes: dict[str, int]) -> None:
    for name in "ab":
        (tmp_path / name).write_bytes(contents("a", 9))
    with pytest.raises(LocalError):
        check(tmp_path, sizes)


@pytest.mark.full
@pytest.mark.parametrize(("counts_first", "counted"), [(False, 1), (True, 2)])
def test_the_first_operation_of_the_window_can_count(counts_first: bool, counted: int) -> None:
    recorder = LatencyRecorder(Schedule(0.0, 1.5, 3.5), dict, lambda done: None, counts_first=counts_first)
    for second in range(4):
        recorder.note(second * 10**9, (second + 1) * 10**9)
    assert len(recorder.latencies) == counted
