"""Which cluster.toml a machine takes after which, and how it gets out of a fork."""

import json
import re
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.admin import membership_changes
from qunfs.admin.health.replicas import ClusterStatus, older
from qunfs.cli.main import run
from qunfs.cluster import Cluster, bundling, config_updates, create, fork_check, load
from qunfs.cluster.file import text_of
from qunfs.cluster.history import link_of
from qunfs.cluster.reload_check import successor
from qunfs.protocol.model.errors import LocalError

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return create(tmp_path_factory.mktemp("made") / "c", b=0, clients=["ann", "lost"])


@pytest.fixture
def machine(made: Cluster, tmp_path: Path) -> Callable[[str], Path]:
    return lambda name: shutil.copytree(made.directory, tmp_path / name)


@pytest.fixture
def forked(machine: Callable[[str], Path]) -> tuple[Path, Path]:
    """One has removed a client, and the other has added one without knowing."""
    first = machine("first")
    second = machine("second")
    config_updates.remove_client(first, "lost")
    config_updates.add_client(second, "new")
    return first, second


def bring(source: Path, target: Path) -> Cluster:
    shutil.copy(source / "cluster.toml", target)
    return load(target)


def edit(directory: Path, old: str, new: str, step: int = 1) -> Cluster:
    path = directory / "cluster.toml"
    version = load(directory).version
    text = re.sub(r"(?m)^version = .*\n", "", path.read_text()).replace(old, new, 1)
    path.write_text(f"version = {version + step}\n{text}")
    return load(directory)


def command(*words: object) -> None:
    with pytest.raises(SystemExit) as ended:
        run(list(map(str, words)))
    assert not ended.value.code


@pytest.mark.full
@pytest.mark.parametrize("then", ["nothing", "a command", "an edit"])
def test_a_fork_is_refused_however_far_it_has_gone(forked: tuple[Path, Path], then: str) -> None:
    first, second = forked
    running = load(first)
    if then == "a command":
        config_updates.rotate_client(second, "new")
    if then == "an edit":
        edit(second, "", "", step=5)
    said = "it lets in client lost, lets in client new. Put the newest file back .* --force"
    with pytest.raises(LocalError, match=said):
        fork_check.take(bring(second, first))
    (first / fork_check.TAKEN).unlink()
    with pytest.raises(LocalError, match=said):
        successor(running)


def test_nothing_is_built_on_a_fork_or_packed_with_it(forked: tuple[Path, Path]) -> None:
    first, second = forked
    swapped = bring(second, first)
    with pytest.raises(LocalError, match="another version 2"):
        config_updates.add_client(first, "more")
    with pytest.raises(LocalError, match="another version 2"):
        bundling.bundle(swapped, [0], [])
    assert load(first) == swapped


def test_a_server_remembers_by_itself(forked: tuple[Path, Path]) -> None:
    first, second = forked
    fork_check.take(load(first), 0)
    (first / fork_check.TAKEN).unlink()
    with pytest.raises(LocalError, match=r"a copy is .*/servers/0/cluster\.toml\.taken"):
        fork_check.take(bring(second, first), 0)


def test_an_older_file_is_refused_unless_a_newer_one_has_just_come(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    slow = load(here)
    config_updates.remove_client(here, "lost")
    assert fork_check.take(slow).version == 2
    fork_check.remember(slow)
    shutil.copy(here / "cluster.toml.old", here / "cluster.toml")
    with pytest.raises(LocalError, match=r"version 1 is older than version 2 .*: it lets in client lost"):
        fork_check.take(load(here))


@pytest.mark.full
def test_a_machine_may_have_any_version_and_skip_the_rest(machine: Callable[[str], Path]) -> None:
    admin = machine("admin")
    other = machine("other")
    versions = [
        load(admin),
        edit(admin, 'squash = "none"', 'squash = "root"'),
        config_updates.add_client(admin, "new"),
        edit(admin, 'rights = "rw"', 'rights = "ro"'),
        edit(admin, 'rights = "ro"', 'rights = "rw"'),
        config_updates.rotate_server(admin, 0),
        config_updates.remove_client(admin, "lost"),
    ]
    for place, old in enumerate(versions):
        for new in versions[place:]:
            (other / fork_check.TAKEN).write_text(text_of(old))
            (other / "cluster.toml").write_text(text_of(new))
            assert successor(replace(old, directory=other)).version == new.version


def test_what_a_running_process_has_taken_over_counts_for_later_ones(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    running = load(here)
    edit(here, 'rights = "rw"', 'rights = "ro"', step=2)
    successor(running)
    with pytest.raises(LocalError, match="version 2 is older than version 3"):
        fork_check.take(edit(here, 'rights = "ro"', 'rights = "rw"', step=-1))


def test_edits_by_hand_fork_too(machine: Callable[[str], Path]) -> None:
    first = machine("first")
    second = machine("second")
    fork_check.take(edit(first, 'rights = "rw"', 'rights = "ro"'))
    edit(second, 'squash = "none"', 'squash = "root"')
    said = "gives client ann rights rw instead of ro, gives client ann squash root instead of none"
    with pytest.raises(LocalError, match=said):
        fork_check.take(bring(second, first))
    config_updates.add_client(second, "new")
    with pytest.raises(LocalError, match="version 3 was not made from the version 2"):
        fork_check.take(bring(second, first))


def test_an_edit_needs_a_new_version_but_in_the_first(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    running = fork_check.take(load(here), 0)
    fork_check.take(edit(here, 'rights = "rw"', 'rights = "ro"', step=0))
    config_updates.add_client(here, "new")
    assert successor(running).version == 2
    with pytest.raises(LocalError, match="If you have edited it, increment its version"):
        fork_check.take(edit(here, 'rights = "ro"', 'rights = "rw"', step=0))
    assert fork_check.take(edit(here, "", "")).version == 3


def test_a_file_that_is_half_copied_is_not_taken_for_its_version(machine: Callable[[str], Path]) -> None:
    admin = machine("admin")
    other = machine("other")
    running = load(other)
    whole = text_of(config_updates.add_client(admin, "new"))
    (other / "cluster.toml").write_text(whole[: whole.rindex("[[client]]")])
    with pytest.raises(LocalError, match="not the version 2 that its history names"):
        successor(running)
    bring(admin, other)
    assert successor(running).client("new")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_how_a_file_is_saved_makes_no_fork(machine: Callable[[str], Path], encoding: str) -> None:
    here = machine("here")
    running = config_updates.add_client(here, "new")
    digest = running.history[-1][1]
    text = f"# ours\nlocal_sockets = false\n{text_of(running)}".replace(digest, digest.upper())
    (here / "cluster.toml").write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert not successor(running).local_sockets
    config_updates.remove_client(here, "new")
    assert successor(running).version == 3


def test_force_on_one_machine_ends_a_fork_on_all(forked: tuple[Path, Path], capsys: pytest.CaptureFixture) -> None:
    first, second = forked
    running = [load(first), load(second)]
    bring(first, second)
    with pytest.raises(LocalError, match="another version 2"):
        command("reload", second)
    command("reload", second, "--force")
    assert "  lacks client lost\n  lacks client new\n" in capsys.readouterr().err
    assert (second / "cluster.toml.overruled").read_text() == text_of(running[1])
    bring(second, first)
    for old in running:
        new = successor(old)
        assert (new.version, [client.name for client in new.clients]) == (3, ["ann"])


@pytest.mark.full
def test_force_does_not_turn_replicated_contents_off(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    config_updates.enable_contents(here)
    shutil.copy(here / "cluster.toml.old", here / "cluster.toml")
    with pytest.raises(LocalError, match="cannot be turned off"):
        config_updates.overrule(here)


def test_a_file_that_replicas_refuse_does_not_bar_the_way_back(
    machine: Callable[[str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    here = machine("here")
    running = config_updates.add_client(here, "new")
    edit(here, "mode = 0o755", "mode = 0o777")
    monkeypatch.setattr("qunfs.cli.reload.take_over", lambda _: list(range(successor(running).n)))
    with pytest.raises(LocalError, match="genesis cannot change; restore the file"):
        command("reload", here)
    (here / "cluster.toml").write_text(text_of(running))
    command("reload", here)


def test_force_undoes_an_edit_that_only_a_client_has_taken(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    good = config_updates.add_client(here, "new")
    fork_check.take(edit(here, "mode = 0o755", "mode = 0o777"))
    (here / "cluster.toml").write_text(text_of(good))
    command("reload", here, "--force")
    assert successor(good).version == 4


def test_no_client_gets_the_index_of_one_that_is_gone(machine: Callable[[str], Path]) -> None:
    admin = machine("admin")
    other = machine("other")
    config_updates.remove_client(admin, "lost")
    config_updates.rotate_client(admin, "ann")
    bring(admin, other)
    added = config_updates.add_client(other, "new")
    assert (added.client("new").index, "retired_index" in text_of(added)) == (3, False)
    bring(admin, other)
    config_updates.overrule(other)
    assert config_updates.add_client(bring(other, admin).directory, "next").client("next").index == 4


def test_no_client_is_added_past_the_last_index(machine: Callable[[str], Path]) -> None:
    here = machine("here")
    before = edit(here, "format = 1", f"format = 1\nretired_index = {2**32 - 1}")
    with pytest.raises(LocalError, match="no index follows"):
        config_updates.add_client(here, "new")
    assert load(here) == before


def test_a_stored_file_names_a_retired_index(tmp_path: Path) -> None:
    shutil.copy(HERE / "cluster-with-retired-index.toml", tmp_path / "cluster.toml")
    stored = fork_check.take(load(tmp_path))
    assert (stored.highest_index, [client.index for client in stored.clients]) == (2, [1])


def test_replicas_of_another_line_are_named_and_stop_a_change(forked: tuple[Path, Path]) -> None:
    ours, theirs = map(load, forked)
    answers = [{"file_version": 2, "file_hash": link_of(theirs)[1]}]
    assert len(list(older(ClusterStatus(ours, answers), ()))) == 1
    assert not list(older(ClusterStatus(theirs, answers), ()))
    membership_changes.require_newest_of(ClusterStatus(theirs, answers))
    with pytest.raises(LocalError, match="not made from the file of replica 0"):
        membership_changes.require_newest_of(ClusterStatus(ours, answers))


def test_the_hashes_of_a_written_file_stay_what_they_are(tmp_path: Path) -> None:
    shutil.copy(HERE / "cluster-4934f9b.toml", tmp_path / "cluster.toml")
    released = fork_check.take(load(tmp_path))
    shutil.copy(HERE / "cluster-with-history.toml", tmp_path / "cluster.toml")
    chained = successor(released)
    assert chained.history == (link_of(released), link_of(chained))
    assert text_of(chained) == (HERE / "cluster-with-history.toml").read_text()


@pytest.mark.parametrize("note", ['history = "made in spring"', 'history = ["spring", "autumn"]'])
def test_a_remark_called_history_still_loads(made: Cluster, tmp_path: Path, note: str) -> None:
    (tmp_path / "cluster.toml").write_text(f"{note}\n{text_of(made)}")
    assert load(tmp_path) == replace(made, directory=tmp_path)


def test_clients_are_listed(machine: Callable[[str], Path], capsys: pytest.CaptureFixture) -> None:
    here = machine("here")
    config_updates.add_client(here, "guest", rights="ro", squash="root", uids=(1000, 1999))
    shutil.rmtree(here / "clients" / "guest")
    command("client", "list", here)
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert lines[2] == ["ann", "1", "rw", "none", "all", "all", "none", "yes"]
    assert lines[4] == ["guest", "3", "ro", "root", "1000-1999", "all", "none", "no"]
    command("client", "list", here, "--json")
    told = json.loads(capsys.readouterr().out)
    assert told["file_version"] == 2
    assert told["clients"][2] == {
        "name": "guest",
        "index": 3,
        "rights": "ro",
        "squash": "root",
        "uids": [1000, 1999],
        "gids": [0, 2**32 - 2],
        "quota_bytes": None,
        "keys_here": False,
    }
