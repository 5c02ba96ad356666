"""What "qunfs deploy" writes for a machine, and what it refuses."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
import typer

from qunfs import cluster
from qunfs.admin.deploy import host_files
from qunfs.base import paths
from qunfs.base.trees import scratch_directory
from qunfs.cli.deploy import DeployTarget, deploy
from qunfs.host import mounts
from qunfs.host.processes import is_retired
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


LOGGER = """
import logging, sys
from qunfs.host.log_file import log_to_standard_error
log_to_standard_error()
for line in sys.stdin:
    logging.info("%s", line.strip())
    print(flush=True)
"""


@pytest.fixture
def made(tmp_path: Path) -> Path:
    return cluster.create(tmp_path / "my cluster (1)", contents="replicated").directory


def tool(name: str, *words: str | Path) -> str:
    program = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin") or pytest.skip(f"needs {name}")
    done = subprocess.run([program, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    # The units name whoever runs the tests.
    return re.sub(".*Special user nobody configured.*\n", "", done.stdout + done.stderr)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(
    ("change", "told"),
    [
        ("mkdir -m 700 up/c/servers/0/data/lost+found", None),
        ("chmod 700 bin", "cannot run .*/bin/qunfs"),
        ("rm qunfs", "cannot run .*/bin/qunfs"),
        ("rm qunfs; chown 0 up/c", "cannot run .*/bin/qunfs"),
        ("chmod 700 up", "cannot enter .*/up;"),
        ("chown 0 up/c/servers/0/mac.key", "cannot read .*/mac.key"),
        ("chown 0 up/c/clients/client-1", "cannot read .*/client-1/"),
        ("mkdir -m 755 up/c/run", "cannot write .*/run;"),
        ("install -m 644 /dev/null up/c/servers/0/data/journal", "cannot write .*/journal;"),
        ("mkdir -m 755 disk; ln -s $PWD/disk up/c/servers/0/blocks", "cannot write .*/disk;"),
    ],
)
def test_units_are_written_only_if_their_user_can_run_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str, told: str | None
) -> None:
    with scratch_directory("qunfs-test-", Path("/tmp")) as top:  # noqa: S108 - other users must reach it
        made = cluster.create(top / "up/c", b=0).directory
        script = """
            mkdir -p bin up/c/servers/0/data; printf '#!/bin/sh\\ntest "$PYTHONPATH" = /a' >bin/qunfs
            echo 'PYTHONPATH="/a"' >qunfs; chmod 755 . up bin bin/qunfs; chown -R 1:1 up/c
        """
        subprocess.run(["sh", "-ec", script + change], cwd=top, check=True)
        monkeypatch.setenv("PYTHONPATH", "/a")
        monkeypatch.setattr(host_files, "ENVIRONMENT_FILES", top)
        monkeypatch.setattr(sys, "executable", str(top / "bin/python"))
        with pytest.raises(LocalError, match=told) if told else nullcontext():
            deploy("systemd", made, tmp_path / "units")
    assert (tmp_path / "units").exists() == (told is None)


def test_systemd_accepts_the_units_and_finds_them_confined(made: Path, tmp_path: Path) -> None:
    (made / "servers/2/blocks").symlink_to(tmp_path / "disk")
    deploy("systemd", made, tmp_path / "units")
    units = sorted((tmp_path / "units").iterdir())
    assert [unit.name for unit in units] == ["qunfs-nfs.service", "qunfs-server@.service", "qunfs-upkeep.service"]
    assert [unit.name for unit in units if "Families=AF_NETLINK" in unit.read_text()] == ["qunfs-nfs.service"]
    nfs, server = (tmp_path / "units" / name for name in ("qunfs-nfs.service", "qunfs-server@.service"))
    assert f'ReadWritePaths="{made}" "-{tmp_path}/disk"\n' in server.read_text()
    assert all("Wants=network-online.target qunfs-upkeep.service\n" in unit.read_text() for unit in (nfs, server))
    assert "qunfs-" not in tool("systemd-analyze", "verify", "--man=no", *units)
    tool("systemd-analyze", "security", "--offline=yes", "--threshold=30", *(tmp_path / "units").glob("*.service"))


def test_network_disks_come_before_the_units_and_the_clusters_mounts_after_them(
    made: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = str(made).replace(" ", r"\040")
    units = tmp_path / "units"
    lines = [rf"{source}/ /mnt/a-b\040ü/ qunfs _netdev", f"#{source} /mnt/off qunfs", "/other /mnt/o fuse.qunfs user"]
    (tmp_path / "fstab").write_text("\n".join(lines))
    monkeypatch.setattr(host_files, "FSTAB", tmp_path / "fstab")
    (made / "clients/client-1/contents").symlink_to(tmp_path / "disk")
    deploy("systemd", made, units)
    names = []
    for where in ("/mnt/a-b ü", made, tmp_path / "disk"):
        names.append(tool("systemd-escape", "--path", "--suffix=mount", where).strip())
        (units / names[-1]).write_text(f"[Mount]\nWhat=/dev/sdz\nWhere={where}\nOptions=_netdev\n")
    assert f"\nBefore={names[0]}\n" in (units / "qunfs-server@.service").read_text()
    assert f'RequiresMountsFor="{made}" "{tmp_path}/disk"\n' in (units / "qunfs-nfs.service").read_text()
    services = "qunfs-server@0.service qunfs-nfs.service qunfs-upkeep.service"
    wanted = f"multi-user.target remote-fs-pre.target {services} {' '.join(names)}"
    (units / "boot.target").write_text(f"[Unit]\nWants={wanted}\n")
    monkeypatch.setenv("SYSTEMD_UNIT_PATH", f"{units}:")
    assert not re.search("cycle|qunfs-", tool("systemd-analyze", "verify", "--man=no", "boot.target"))


def test_a_second_cluster_needs_a_name_and_keeps_it(made: Path, tmp_path: Path) -> None:
    units = tmp_path / "units"
    second = cluster.create(tmp_path / "second", b=0, contents="replicated").directory
    deploy("systemd", made, units)
    first = {path: path.read_text() for path in units.iterdir()}
    with pytest.raises(LocalError, match="its own --name"):
        deploy("systemd", second, units)
    deploy("systemd", second, units, name="two")
    deploy("systemd", second, units, force=True)
    with pytest.raises(LocalError, match="has the units qunfs-two-"):
        deploy("systemd", second, units, force=True, name="three")
    assert {path: path.read_text() for path in first} == first
    added = set(units.iterdir()) - set(first)
    assert {path.name for path in added} == {path.name.replace("qunfs", "qunfs-two") for path in first}
    for path in added:
        assert not re.search(r"qunfs-[\w@]+\.service|default/qunfs\n", path.read_text())


def test_taking_the_units_of_another_cluster_gets_a_warning(made: Path, tmp_path: Path, capsys) -> None:
    deploy("systemd", made, tmp_path / "units")
    deploy("systemd", cluster.create(tmp_path / "second", b=0).directory, tmp_path / "units", force=True)
    assert f"was for {made}" in capsys.readouterr().err


def test_a_server_whose_folder_was_renamed_is_not_retired(tmp_path: Path) -> None:
    one = cluster.create(tmp_path / "one", b=0)
    one.server_directory(0).rename(one.directory / "servers/old.0")
    assert not is_retired(one, 0)


@pytest.mark.quick
@pytest.mark.parametrize(("kind", "name"), [("compose", "a"), *(("systemd", one) for one in ("", "a/b", "a@"))])
def test_an_unusable_name_is_refused(tmp_path: Path, kind: DeployTarget, name: str) -> None:
    with pytest.raises(typer.BadParameter, match="--name"):
        deploy(kind, tmp_path, tmp_path, name=name)


def test_an_edited_file_is_replaced_only_by_force(made: Path, tmp_path: Path) -> None:
    for _ in range(2):
        deploy("systemd", made, tmp_path)
    (tmp_path / "qunfs-upkeep.service").write_text("mine")
    with pytest.raises(LocalError, match="--force"):
        deploy("systemd", made, tmp_path)
    assert (tmp_path / "qunfs-upkeep.service").read_text() == "mine"
    deploy("systemd", made, tmp_path, force=True)
    assert "ExecStart" in (tmp_path / "qunfs-upkeep.service").read_text()


@pytest.mark.parametrize("kind", ["compose", "kubernetes"])
def test_containers_need_addresses_of_their_own(made: Path, tmp_path: Path, kind: DeployTarget) -> None:
    with pytest.raises(LocalError, match="qunfs init --servers"):
        deploy(kind, made, tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("name", ["50%", "a\nb", 'a"b', "$HOME"])
def test_a_path_that_would_mean_something_else_is_refused(made: Path, tmp_path: Path, name: str) -> None:
    with pytest.raises(LocalError, match="is not allowed in deployment files"):
        deploy("systemd", made.rename(tmp_path / name), tmp_path / "out")


def test_prometheus_is_told_of_every_server_and_of_the_jobs_that_the_rules_expect(tmp_path: Path) -> None:
    import yaml  # The quick tier imports this file, and installs no YAML parser.

    made = cluster.create(tmp_path / "c", b=0, t=1, addresses=[(host, 9000) for host in ("a", "b", "c", "fd00::1")])
    deploy("monitoring", made.directory, tmp_path)
    file = yaml.safe_load((tmp_path / "prometheus.yml").read_text())
    jobs = {job["job_name"]: job["static_configs"][0]["targets"] for job in file["scrape_configs"]}
    assert jobs["qunfs-replicas"] == ["a:9470", "b:9471", "c:9472", "[fd00::1]:9473"]
    assert set(re.findall('job="(.*?)"', (tmp_path / file["rule_files"][0]).read_text())) == set(jobs)
    assert (tmp_path / "dashboard.json").exists()


def logger(log: Path, megabytes: int) -> subprocess.Popen[str]:
    log.parent.mkdir(exist_ok=True)
    environment = {**os.environ, "QUNFS_LOG_MB": str(megabytes)}
    with log.open("a") as file:
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": file}
        return subprocess.Popen([sys.executable, "-c", LOGGER], env=environment, text=True, **streams)


def have_logged(process: subprocess.Popen[str], line: str) -> None:
    print(line, file=process.stdin, flush=True)
    assert process.stdout.readline()


def test_a_log_that_two_processes_share_stays_bounded_and_keeps_the_newest_lines(made: Path) -> None:
    with logger(made / "log/server-0.log", 1) as one, logger(made / "log/server-0.log", 1) as other:
        for number in range(60):
            have_logged(one if number % 3 else other, f"{number} {'x' * 100_000}")
    logs = sorted((made / "log").iterdir(), reverse=True)
    assert [log.suffix for log in logs] == [".3", ".2", ".1", ".log"]
    assert [int(line.split()[3]) for log in logs for line in log.read_text().splitlines()] == list(range(22, 60))


def test_a_log_of_the_operators_own_is_left_alone(made: Path) -> None:
    with logger(made / "log/mine.log", 1) as process:
        have_logged(process, "x" * 2_000_000)
        have_logged(process, "more")
    assert os.listdir(made / "log") == ["mine.log"]


def test_a_log_that_another_program_renames_is_opened_anew(made: Path) -> None:
    with logger(made / "log/mount-m.log", 0) as process:
        have_logged(process, "before")
        (made / "log/mount-m.log").rename(made / "log/mount-m.log.1")
        have_logged(process, "after")
    assert [(made / "log" / name).read_text().split()[3:] for name in ("mount-m.log.1", "mount-m.log")] == [
        ["before"],
        ["after"],
    ]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_leaves_logs_to_the_owner_and_writes_through_none_of_their_links(made: Path, tmp_path: Path) -> None:
    os.chown(made, 1, 1)
    paths.open_log(made / "log/new.log").close()
    paths.make_folder(made / "run")
    assert {(made / name).stat().st_uid for name in ("log", "log/new.log", "run")} == {1}
    for name in ("log/linked.log", "run/mount-7.json"):
        (made / name).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(LocalError, match="remove the link"):
        paths.open_log(made / "log/linked.log")
    with pytest.raises(OSError, match="symbolic link"):
        mounts.write_record(cluster.load(made), mounts.MountRecord(7, "/m", "client-1", "", "", 0))
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize(
    ("kind", "host", "engine", "restart"),
    [
        ("compose", "172.28.0.1{}", "docker", "--force-recreate server-{}"),
        ("kubernetes", "qunfs-{}", "kubectl", "delete pod qunfs-{}-0"),
    ],
)
def test_roll_restarts_in_turn_and_stops_at_a_server_that_is_not_back(
    tmp_path: Path, kind: DeployTarget, host: str, engine: str, restart: str
) -> None:
    made = cluster.create(tmp_path / "c", addresses=[(host.format(server), 9000) for server in range(6)])
    deploy(kind, made.directory, tmp_path)
    (tmp_path / engine).write_text('#!/bin/sh\necho "$*"\ncase "$*" in *"--wait --server 2") exit 1;; esac\n')
    (tmp_path / engine).chmod(0o755)
    ended = subprocess.run(
        ["sh", tmp_path / "roll.sh"], env={"PATH": f"{tmp_path}:{os.defpath}"}, capture_output=True, text=True
    )
    assert ended.returncode == 1
    steps = re.findall(rf"(?:upgrade /cluster --wait.*|{restart.format('.')})$", ended.stdout, re.MULTILINE)
    waiting = "upgrade /cluster --wait"
    assert steps == [step for one in range(3) for step in (waiting, restart.format(one), f"{waiting} --server {one}")]
