"""A copy of a cluster's directory cannot act on the original, while a bundle or a moved directory can."""

import io
import json
import os
import shlex
import shutil
import subprocess
import tarfile
import threading
from contextlib import closing
from pathlib import Path

import pytest
import trio

import qunfs
from qunfs.admin.servers import running_here, upkeep_pid
from qunfs.client.driver.registers import Registers
from qunfs.cluster import bundling, create, load, origin
from qunfs.cluster.origin import ORIGIN, IsCopy
from qunfs.registers.variants import u_dissemination
from tests.support.clusters import ASYNC, up
from tests.support.commands import here, run_here
from tests.support.programs import qunfs as command


@pytest.fixture
def c(tmp_path: Path) -> Path:
    return create(tmp_path / "c", b=0, clients=2, contents="replicated").directory


def copied(source: Path, name: str = "copy") -> Path:
    return shutil.copytree(source, source.with_name(name))


def works(directory: Path) -> bool:
    try:
        load(directory).require_original()
    except IsCopy:
        return False
    return True


def test_a_copy_is_refused_and_so_is_its_copy(c: Path) -> None:
    copy = copied(c)
    assert [works(one) for one in (copy, copied(copy, "second"), c)] == [False, False, True]


def test_the_api_and_servers_refuse_a_copy(c: Path) -> None:
    async def connect() -> None:
        async with qunfs.connect(copy):
            pass

    async def open_registers() -> None:
        async with qunfs.open_registers(copy):
            pass

    copy = load(copied(c))
    for attempt in (lambda: trio.run(connect), lambda: trio.run(open_registers), lambda: qunfs.start_cluster(copy)):
        with pytest.raises(IsCopy):
            attempt()


@pytest.mark.parametrize(
    "line",
    [
        "up {}",
        "status {}",
        "contents serve {}",
        "upkeep {}",
        "dump {0} {0}/dump",
        "inspect {} /",
        "mount {0} {0}/m",
        "client remove {} client-2 --yes",
        "server replace {} 0 --force --yes",
        "rebuild {} --server 0 --from-nothing --force --yes",
        "bundle {} --client client-1 -o -",
    ],
)
def test_commands_refuse_a_copy(c: Path, line: str) -> None:
    with pytest.raises(IsCopy):
        here(*line.format(copied(c)).split())


def test_a_client_does_not_repeat_the_check(c: Path) -> None:
    """A mount creates clients while it runs, when a look at the original's path could wait for the mount itself."""
    with closing(Registers(load(copied(c)), u_dissemination(0))) as registers:
        assert registers.unreached() == [0]


def test_a_hung_mount_at_the_old_path_does_not_hang_the_check(c: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    moved = c.rename(c.with_name("moved"))
    look_at = origin._look_at
    over = threading.Event()
    monkeypatch.setattr(origin, "_LOOK_S", 0.01)
    monkeypatch.setattr(origin, "_look_at", lambda toml: over.wait() if toml.parent == c else look_at(toml))
    try:
        assert works(moved)
    finally:
        over.set()


def test_a_link_and_a_bundle_are_no_copies(c: Path) -> None:
    (link := c.with_name("link")).symlink_to(c)
    with tarfile.open(fileobj=io.BytesIO(bundling.bundle(load(c), [], ["client-1"]))) as archive:
        archive.extractall(far := c.with_name("far"))  # noqa: S202 - our own archive
    assert works(link)
    assert works(far)


def test_a_renamed_directory_stays_the_original(c: Path) -> None:
    moved = c.rename(c.with_name("moved"))
    copied(moved, "c")
    assert works(moved)
    assert not works(copied(moved))


def test_a_move_to_another_disk_works_even_if_the_old_path_is_reused(c: Path) -> None:
    moved = copied(c, "moved")
    shutil.rmtree(c)
    assert works(moved)
    create(c, b=0)
    assert works(moved)


def test_a_restored_directory_becomes_the_original(c: Path) -> None:
    backup = copied(c, "backup")
    broken = c.rename(c.with_name("broken"))
    assert works(copied(backup, "c"))
    assert not works(backup)
    assert not works(broken)


def test_an_older_copy_is_refused_while_the_original_runs_on_another_disk(
    c: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = copied(c, "backup")
    moved = copied(c, "moved")
    shutil.rmtree(c)
    load(moved).claim_directory()
    monkeypatch.setattr(origin, "_directories_in_use", lambda: [moved])
    assert not works(backup)
    assert works(moved)


def test_a_second_path_to_the_original_does_not_replace_the_recorded_one(
    c: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (bound := c.with_name("bound")).symlink_to(c)
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "realpath", os.path.abspath)  # A bind mount does not resolve either.
        origin.require_original(bound / "cluster.toml", claims=True)
    bound.unlink()
    assert not works(copied(c))


def test_the_remedy_puts_the_copy_in_place_of_the_original(c: Path) -> None:
    with pytest.raises(IsCopy) as refusal:
        load(copy := copied(c)).require_original()
    subprocess.run(shlex.split(str(refusal.value).rpartition(" && ")[2]), check=True)
    assert works(copy)
    assert not (c / "cluster.toml").exists()


def test_the_first_format_is_read(c: Path) -> None:
    copy = copied(c)
    for one in (c, copy):
        (one / ORIGIN).write_text(f'{{"id": "5a", "path": {json.dumps(str(c))}, "inode": {c.stat().st_ino}}}\n')
    assert not works(copy)


@pytest.mark.parametrize(
    "text", ["", "[]", '{"id": "", "path": 1, "inode": 1}', '{"id": "", "path": "\\u0000", "inode": 1}']
)
def test_a_damaged_record_locks_nobody_out(c: Path, text: str) -> None:
    (c / ORIGIN).write_text(text)
    assert works(c)


@pytest.mark.full
def test_a_running_cluster_gets_a_record_and_is_found_after_a_move(c: Path) -> None:
    (c / ORIGIN).unlink()
    copy = c.with_name("copy")
    moved = c.with_name("moved")
    with up(c, *ASYNC):
        subprocess.run(["cp", "-al", c, copy], check=True)
        run_here("down", copy)
        assert running_here(load(c)) == [0]
        assert upkeep_pid(load(c))
        os.rename(c, moved)
        try:
            assert not works(copy)
            assert "is a copy of" in command("serve", copy, "--server", 0).stderr
        finally:
            os.rename(moved, c)
    dumped = here("dump", copy, c.with_name("dump"), "--salvage")
    assert dumped[0] == 0, dumped
