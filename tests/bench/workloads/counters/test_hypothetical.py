import subprocess
import sys
from pathlib import Path

import pytest

from qunfs import native
from qunfs.bench.workloads.counters import ablation, hypothetical
from qunfs.bench.workloads.counters.counter import Load
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_results import record


def test_compiled_code_is_not_pretended_to_be_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(native, "active", lambda: True)
    with pytest.raises(LocalError, match="QUNFS_PURE=1"):
        hypothetical.assume("no-authenticators")


def test_every_variant_is_measured_once_on_the_replicas_that_fit_it() -> None:
    seen = {}
    for assumption in ("nothing", *ablation.WITH_OTHER_REPLICAS.values()):
        for load in ablation._variants(assumption, Load(3, workload="details")):
            assert load.variant not in seen
            seen[load.variant] = (assumption, load.module.split()[-1], load.uncached)
    assert seen["Q/U"] == ("nothing", "nothing", False)
    assert seen["uncached OHS"] == ("nothing", "nothing", True)
    assert seen["random quorums"] == ("nothing", "random-quorums", False)
    assert seen["no authenticators"] == ("no-authenticators", "no-authenticators", False)
    assert len(seen) == 5


def test_the_environment_is_as_before(monkeypatch: pytest.MonkeyPatch) -> None:
    for before in (None, "x"):
        if before is None:
            monkeypatch.delenv(native.PURE, raising=False)
        else:
            monkeypatch.setenv(native.PURE, before)
        with ablation.pure_python():
            assert ablation.os.environ[native.PURE] == "1"
        assert ablation.os.environ.get(native.PURE) == before


@pytest.mark.full
def test_wrong_usage_says_what_is_right(tmp_path: Path) -> None:
    command = [
        sys.executable,
        "-m",
        "qunfs.bench.workloads.counters.hypothetical",
        "replica",
        str(tmp_path),
        "--server",
        "0",
    ]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        timeout=200,
        env={native.PURE: "1", "PYTHONPATH": sys.path[0]},
    )
    assert done.returncode == 1
    assert done.stderr.startswith("qunfs: ")


@pytest.mark.parametrize(("plain", "spread"), [(1, 6000), (None, None)])
def test_work_is_spread_only_where_there_is_a_projection(plain: int | None, spread: int | None) -> None:
    one = record("details", n=6, server_cpu_us_per_op=1000, projected_ops_per_s=plain)
    assert ablation._spread(one)["projected_ops_per_s"] == spread
