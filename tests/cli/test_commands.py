import gc
import json
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import CliRunner

from qunfs import cluster
from qunfs.admin.health.replicas import ClusterStatus, progress, what_is_missing
from qunfs.cli import main
from qunfs.cli.init import parse_addresses
from qunfs.cli.program import program
from qunfs.cluster import Cluster
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import needs_fuse

BENCHMARKS = ("counter", "nfs", "postmark", "contention", "work", "creates", "attack", "room", "compare", "report")
COMMANDS = [
    *(
        "init",
        "up",
        "down",
        "reload",
        "propose",
        "serve",
        "mount",
        "umount",
        "nfs",
        "status",
        "top",
        "inspect",
        "trace",
        "locks",
        "rebuild",
        "fsck",
        "compact",
        "dump",
        "load",
        "handover",
        "accept-loss",
        "bundle",
        "deploy",
        "demo",
        "bench",
    ),
    *(
        "client",
        "client add",
        "client set",
        "client remove",
        "client rotate",
        "server",
        "server rotate",
        "server replace",
    ),
    *(f"bench {name}" for name in BENCHMARKS),
]


@pytest.fixture
def run_main(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str, str]]:
    """Run the program in this process: exit code, standard output, standard error."""

    def run(*words: str | Path) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["qunfs", *map(str, words)])
        with pytest.raises(SystemExit) as ended:
            main.main()
        output, errors = capfd.readouterr()
        code = ended.value.code
        assert code is None or isinstance(code, int)
        return code or 0, output, errors

    return run


@pytest.mark.full
@pytest.mark.parametrize("command", ["", *COMMANDS])
def test_help_has_an_example_and_the_exit_codes(command: str) -> None:
    words = [*command.split(), "--help"]
    done = CliRunner().invoke(program(words), words)
    assert done.exit_code == 0
    assert "Example:\n" in done.output
    assert "Exit codes: 0 " in done.output
    assert CliRunner().invoke(program([]), words).output == done.output, "it depends on which commands are loaded"


@pytest.mark.full
def test_init_makes_a_cluster_and_does_not_overwrite_it(
    run_main: Callable[..., tuple[int, str, str]], tmp_path: Path
) -> None:
    code, output, errors = run_main("init", tmp_path / "c", "-b", "1")
    assert (code, output) == (0, "")
    assert "6 replicas (b=1, t=1)" in errors
    assert f"{tmp_path}/c/clients/NAME/contents" in errors
    before = (tmp_path / "c" / "cluster.toml").read_bytes()
    code, _, errors = run_main("init", tmp_path / "c", "-b", "1")
    assert code == 1
    assert errors.startswith("qunfs: ")
    assert len(errors.splitlines()) == 1
    assert (tmp_path / "c" / "cluster.toml").read_bytes() == before


@pytest.mark.full
def test_init_takes_sizes_addresses_and_names(run_main: Callable[..., tuple[int, str, str]], tmp_path: Path) -> None:
    addresses = ",".join(f"10.0.0.{i}:9000" for i in range(1, 5))
    code, _, _ = run_main("init", tmp_path / "c", "-b", "0", "-t", "1", "--servers", addresses, "--clients", "ann,bob")
    made = cluster.load(tmp_path / "c")
    assert (code, made.n, made.b, made.t) == (0, 4, 0, 1)
    assert [client.name for client in made.clients] == ["ann", "bob"]
    assert made.servers[3].host == "10.0.0.4"


def test_addresses_may_be_ipv6() -> None:
    assert parse_addresses("[::1]:9000, host.example:1") == [("::1", 9000), ("host.example", 1)]


@pytest.mark.parametrize("text", ["", "host", "host:", ":1", "host:x", "a:1,,b:1"])
def test_wrong_addresses_are_named(text: str) -> None:
    with pytest.raises(LocalError, match="--servers: "):
        parse_addresses(text)


@pytest.mark.parametrize("command", ["up", "down", "status"])
def test_a_directory_without_a_cluster_gives_one_line(
    run_main: Callable[..., tuple[int, str, str]], tmp_path: Path, command: str
) -> None:
    code, output, errors = run_main(command, tmp_path)
    assert (code, output) == (1, "")
    assert errors.startswith(f"qunfs: {tmp_path}/cluster.toml: ")
    assert len(errors.splitlines()) == 1


def test_a_command_in_this_process_leaves_the_garbage_collector_alone(run_main) -> None:
    before = gc.get_threshold(), gc.get_freeze_count()
    run_main("nonsense")
    assert gc.get_threshold() == before[0]
    assert gc.get_freeze_count() <= before[1]


def test_wrong_usage_is_code_2(run_main: Callable[..., tuple[int, str, str]]) -> None:
    assert run_main("up")[0] == 2
    assert run_main("up", "c", "--durability", "perhaps")[0] == 2
    assert run_main("nonsense")[0] == 2


@pytest.mark.full
def test_serve_refuses_a_number_that_the_cluster_does_not_have(
    run_main: Callable[..., tuple[int, str, str]], made: Cluster
) -> None:
    code, _, errors = run_main("serve", made.directory, "--server", "6")
    assert code == 1
    assert "no server 6; choose one from 0 to 5" in errors


@pytest.mark.full
def test_down_with_nothing_running_is_done(run_main: Callable[..., tuple[int, str, str]], made: Cluster) -> None:
    assert run_main("down", made.directory) == (0, "", "0 replicas stopped\n")


@needs_fuse
def test_mount_says_what_is_wrong_before_it_starts_anything(
    run_main: Callable[..., tuple[int, str, str]], made: Cluster, tmp_path: Path
) -> None:
    code, _, errors = run_main("mount", made.directory, tmp_path / "absent")
    assert code == 1
    assert "no such directory; make it with: mkdir -p" in errors
    code, _, errors = run_main("mount", made.directory, tmp_path, "--client", "zoe")
    assert code == 1
    assert "choose one of: client-1, client-2" in errors
    code, _, errors = run_main("mount", made.directory, tmp_path / "none", "-o", "subdir=/a", "-o", "subdir=/")
    assert (code, "-o subdir: has different values" in errors) == (2, True)
    code, _, errors = run_main("mount", made.directory, tmp_path, "-o", "atr_timeout=1")
    assert code == 2
    assert "-o atr_timeout: unknown; the options are attr_timeout, entry_timeout, allow_other" in errors


def test_umount_of_an_ordinary_directory_says_so(run_main: Callable[..., tuple[int, str, str]], tmp_path: Path) -> None:
    code, _, errors = run_main("umount", tmp_path)
    assert code == 1
    assert "nothing is mounted there" in errors


def test_status_counts_who_answers(made: Cluster) -> None:
    answers: list[dict[str, object] | None] = [{"operations": 3, "durability": "sync"} for _ in range(6)]
    rows = ClusterStatus(made, answers).rows()
    assert what_is_missing(ClusterStatus(made, answers)) is None
    assert rows[0]["state"] == "running"
    assert rows[0]["operations"] == 3
    answers[2] = None
    assert what_is_missing(ClusterStatus(made, answers)) is None
    answers[4] = None
    rows = ClusterStatus(made, answers).rows()
    assert rows[4]["state"] == "not running"
    assert what_is_missing(ClusterStatus(made, answers)) == "for 1 of the replicas 2, 4"


@pytest.mark.full
def test_status_names_replicas_that_would_make_a_quorum(tmp_path: Path) -> None:
    """Of four groups of four, three in each of three: any replica of the right group, or such as would do together."""
    sites = cluster.create(tmp_path / "c", levels=[(0, 1), (0, 1)], clients=1)
    answers: list[dict[str, object] | None] = [{} for _ in range(16)]
    for server in (0, 1, 2, 4):
        answers[server] = None
    assert what_is_missing(ClusterStatus(sites, answers)) is None
    answers[5] = None
    assert what_is_missing(ClusterStatus(sites, answers)) == "for 1 of the replicas 4, 5"
    answers[8] = answers[9] = None
    assert what_is_missing(ClusterStatus(sites, answers)) == "for 2 of the replicas 4, 5, 8, 9, such as 4, 8"


@pytest.mark.full
def test_bench_in_a_plain_directory_writes_json(run_main: Callable[..., tuple[int, str, str]], tmp_path: Path) -> None:
    code, output, _ = run_main(
        "bench", "postmark", "--directory", tmp_path, "--files", "20", "--transactions", "40", "--json", "-"
    )
    assert code == 0
    fields = json.loads(output)
    assert fields["transactions"] == 40
    assert fields["transactions_per_s"] > 0
    assert {"b", "n", "durability", "created", "read", "appended", "deleted", "creation_s"} <= fields.keys()
    assert list(tmp_path.iterdir()) == []


def test_bench_refuses_an_unwritable_json_file_before_it_runs(
    run_main: Callable[..., tuple[int, str, str]], tmp_path: Path
) -> None:
    code, _, errors = run_main("bench", "postmark", "--directory", tmp_path, "--json", tmp_path / "no" / "file")
    assert code == 1
    assert errors.startswith(f"qunfs: {tmp_path}/no/file: ")


@pytest.mark.parametrize(
    ("answer", "far"),
    [
        ({"stage": "learning"}, "it has just begun"),
        ({"objects_learnt": 41_000, "learnt_part": (1 + 41 / 436) / 8}, "41,000 of about 436,000 objects"),
        ({"objects_learnt": 40, "learnt_part": 0.1875, "synced_bytes": 2e6}, "40 of about 80 objects, 2.0 MB"),
        ({"objects_learnt": 80, "learnt_part": 0.3}, "80 of about 80 objects"),
        (
            {"objects_learnt": 80, "learnt_part": 1.0, "objects_unsettled": 2},
            "80 objects, 2 with unfinished updates remaining",
        ),
        ({"objects_learnt": "lots", "learnt_part": None}, "it has just begun"),
    ],
)
def test_how_far_a_rebuilding_server_is(answer: dict[str, object], far: str) -> None:
    assert progress(3, ReplicaStatus({"stage": "learning", **answer})) == f"server 3 is rebuilding: {far}"


@pytest.mark.full
def test_rebuild_says_nothing_of_a_server_that_it_cannot_know_of(
    tmp_path: Path, run_main: Callable[..., tuple[int, str, str]]
) -> None:
    """Neither the server is here nor the keys of a client that could ask it."""
    hosts = [(f"10.255.255.{last}", 9000) for last in range(1, 7)]
    made = cluster.create(tmp_path / "c", addresses=hosts, clients=1)
    shutil.rmtree(made.directory / "clients")
    code, output, errors = run_main("rebuild", made.directory, "--server", "3")
    assert (code, output) == (1, "")
    assert "key.pem" in errors
    code, _, errors = run_main("rebuild", made.directory, "--server", "3", "--from-nothing", "--force", "--yes")
    assert code == 1
    assert "server 3 is not on this machine" in errors


@pytest.mark.full
def test_data_is_not_set_aside_where_a_server_s_keys_show_that_the_others_are_down(
    tmp_path: Path, run_main: Callable[..., tuple[int, str, str]]
) -> None:
    made = cluster.create(tmp_path / "c", clients=1)
    shutil.rmtree(made.directory / "clients")
    code, _, errors = run_main("rebuild", made.directory, "--server", "3", "--from-nothing")
    assert code == 1
    assert "server 3 cannot start empty now: " + "; ".join(f"replica {one}: refused" for one in "01245") in errors
