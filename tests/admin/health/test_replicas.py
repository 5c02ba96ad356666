"""What is said against replicas, and by whom."""

from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health.replicas import ClusterStatus, as_suspect, suspects
from qunfs.cli.replica_view import accusations, figures
from qunfs.cluster import Cluster
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.evidence import Evidence, SuspicionReason
from qunfs.protocol.model.quorum import threshold


@pytest.fixture(scope="module")
def six(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return cluster.create(tmp_path_factory.mktemp("suspects") / "c")


def _told(six: Cluster, *tellers: int, value: object) -> ClusterStatus:
    return ClusterStatus(six, [{"suspects": value} if server in tellers else None for server in range(six.n)])


WRONG_DATA = ((3, "wrong-data", 2, 10, 20),)


@pytest.mark.full
def test_a_replica_s_word_is_suspicion_and_that_of_more_than_can_lie_is_proof(six: Cluster) -> None:
    (alone,) = suspects(_told(six, 1, value=WRONG_DATA), [])
    assert (alone["server"], alone["evidence"], alone["proof"]) == (3, "wrong-data", False)
    assert alone["told_by"] == "replica 1"
    assert "unless the reporter lies" in alone["text"]
    (two,) = suspects(_told(six, 0, 1, value=WRONG_DATA), [])
    assert two["proof"]
    assert two["told_by"] == "replicas 0, 1"
    assert two["count"] == 2
    (itself,) = suspects(_told(six, 1, 3, value=WRONG_DATA), [])
    assert not itself["proof"], "the word of the accused does not count"


@pytest.mark.parametrize(
    "value",
    [
        None,
        7,
        (7,),
        ((3, "wrong-data", 2, 10),),
        ((6, "wrong-data", 2, 10, 20),),
        ((-1, "wrong-data", 2, 10, 20),),
        ((3, "wrong-answer", 2, 10, 20),),
        ((3, b"wrong-data", 2, 10, 20),),
        ((3, "wrong-data", 0, 10, 20),),
        ((3, "wrong-data", 2, 20, 10),),
        ((3, "wrong-data", 2, 10, 1 << 63),),
        ((True, "wrong-data", 2, 10, 20),),
    ],
)
def test_what_makes_no_sense_is_not_told(six: Cluster, value: object) -> None:
    assert suspects(_told(six, 0, 1, value=value), []) == []


def test_what_a_mount_has_seen_is_told_with_its_mount_point(six: Cluster, tmp_path: Path) -> None:
    evidence = Evidence(threshold(1))
    evidence.note(2, SuspicionReason.MALFORMED, 1_700_000_000_000_000_000, "[/bold] no markup")
    told = [as_suspect(finding) for finding in evidence.findings()]
    record = MountRecord(1, "/m", "client-1", str(tmp_path), "log", 0.0, suspects=told)
    (suspect,) = suspects(ClusterStatus(six, []), [record])
    assert suspect["told_by"] == "/m"
    assert suspect["first"] == 1_700_000_000.0
    heading, *text, reporter = accusations([suspect])
    assert heading.startswith("replica 2: ")
    assert "[/bold] no markup" in " ".join(map(str.strip, text))
    assert reporter == "  reported by /m"


def test_a_status_that_makes_no_sense_does_not_end_the_command(six: Cluster) -> None:
    odd = {"uptime_s": "long", "method": "many", "queries": -1, "durability": b"sync", "copy": float("nan"), "x": [1]}
    rows = ClusterStatus(six, [{**odd, "syncs": 2}] * six.n).rows()
    assert "method" not in rows[0]
    assert "x" not in rows[0]
    assert figures(rows[0])["object syncs"] == "2"
