"""Long-running clients take cluster.toml from their servers."""

import logging
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

import qunfs
from qunfs import cluster
from qunfs.admin import config_following
from qunfs.admin.config_following import ConfigFollower, follow_file
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.status_queries import status_through
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import open_client
from qunfs.client.vfs.content_store import ContentStore
from qunfs.cluster import fork_check
from qunfs.cluster.config_updates import add_client, rotate_server, set_client
from qunfs.cluster.file import file_hash
from qunfs.host import mounts, processes
from qunfs.objects import REGISTRY
from tests.support import clusters
from tests.support.client_machines import client_machine
from tests.support.commands import run_here
from tests.support.nfs_cluster import Server
from tests.support.programs import TIMEOUT_S, eventually


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A client that has missed a change, and a list of its fetches.  No server runs."""
    admin = cluster.create(tmp_path / "admin", b=1)
    laptop = client_machine(admin, tmp_path / "laptop")
    new = add_client(admin.directory, "carol")
    fetches = []
    monkeypatch.setattr(config_following, "fetch", lambda *arguments: fetches.append(arguments[2]) or new.content)
    vote = {"file_version": 2, "file_hash": "same", "file_sha256": file_hash(new.content)}
    return SimpleNamespace(laptop=laptop, fetches=fetches, vote=vote, follower=ConfigFollower("client-1"))


def look(site, *answers):
    return site.follower.latest(site.laptop, ClusterStatus(site.laptop, [one and dict(one) for one in answers]))


def test_a_liar_causes_no_fetch_and_no_log_line(site, caplog):
    for lie in range(2, 50):
        assert look(site, {"file_version": lie, "file_sha256": str(lie)}, *[{"file_version": 1}] * 5) is site.laptop
    assert (site.fetches, caplog.messages) == ([], [])


def test_a_client_that_cannot_follow_logs_the_remedy_once(site, caplog):
    for lie in range(3, 50):
        assert look(site, None, {"file_version": lie, "file_sha256": "x"}, *[site.vote] * 4) is site.laptop
    (line,) = caplog.messages
    assert line.endswith(f"qunfs accept {site.laptop.directory}")
    assert site.fetches == []


def test_files_that_differ_only_in_an_address_get_separate_votes(site):
    assert look(site, *[site.vote] * 4, *[site.vote | {"file_sha256": "moved"}] * 2) is site.laptop


def test_only_the_voters_are_asked_for_the_file(site):
    assert look(site, {"file_version": 2}, *[site.vote] * 5).version == 2
    assert site.fetches == [[1, 2, 3, 4, 5]]


def test_a_refused_file_is_fetched_and_logged_once(site, caplog):
    add_client(site.laptop.directory, "a-fork")
    for _ in range(3):
        assert look(site, *[site.vote] * 6) is site.laptop
    assert (len(site.fetches), [record.levelno for record in caplog.records]) == (1, [logging.ERROR])


async def test_votes_are_dropped_if_the_servers_have_changed(site):
    client = SimpleNamespace(cluster=site.laptop)

    async def poll():
        client.cluster = replace(site.laptop)
        return ClusterStatus(site.laptop, [dict(site.vote) for _ in range(6)])

    await site.follower.update(client, poll)
    assert site.fetches == []


@pytest.fixture(scope="module")
def changed(tmp_path_factory):
    """A running cluster with a new and a squashed client, and a directory that has missed both."""
    top = tmp_path_factory.mktemp("following")
    run_here("init", top / "c", "-b", 0, "--contents", "replicated")
    made = cluster.load(top / "c")
    before = client_machine(made, top / "before")
    add_client(made.directory, "carol")
    new = set_client(made.directory, "client-2", squash="root", uids=(1000, 65534))
    with clusters.started(new, [0]):
        yield before, new


@pytest.fixture
def outdated(changed, tmp_path):
    return client_machine(changed[0], tmp_path / "outdated")


async def until(condition):
    with trio.fail_after(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.05)


@pytest.mark.parametrize("opened", [qunfs.connect, qunfs.open_registers])
async def test_a_program_installs_what_it_has_missed(changed, outdated, opened):
    async with opened(outdated):
        await until(lambda: cluster.load(outdated.directory).content == changed[1].content)


async def test_all_clients_of_a_process_follow_in_memory(changed, outdated):
    (outdated.directory / "cards").mkdir()
    blocks = BlockClient(outdated)
    async with open_client(outdated, None, REGISTRY) as core, blocks.running(), trio.open_nursery() as nursery:
        clients = (core, blocks, core.registers())
        nursery.start_soon(follow_file, core, blocks)
        await until(lambda: all(one.cluster.version == changed[1].version for one in clients))
        await core.registers().write("name", b"value")
        nursery.cancel_scope.cancel()
    assert cluster.load(outdated.directory).version == 1


def test_upkeep_installs_what_it_has_missed(changed, outdated):
    with subprocess.Popen([sys.executable, "-m", "qunfs.cli.main", "upkeep", outdated.directory]) as upkeep:
        try:
            eventually(lambda: cluster.load(outdated.directory).content == changed[1].content)
        finally:
            upkeep.terminate()


def test_a_mount_beside_a_server_follows_and_leaves_its_files_alone(changed, outdated, tmp_path):
    (outdated.directory / "servers").mkdir()
    with clusters.mounted(outdated.directory, tmp_path / "m") as at:
        eventually(lambda: [one.file_version for one in mounts.records(outdated)] == [changed[1].version])
        (at / "file").write_text("text")
    assert cluster.load(outdated.directory).version == 1
    assert not fork_check.others(outdated)


@pytest.mark.parametrize("stands_by", [False, True])
def test_an_nfs_server_follows(changed, outdated, tmp_path, stands_by):
    with ExitStack() as stack:
        if stands_by:
            stack.enter_context(closing(ContentStore(tmp_path / "folder")))
        server = Server(
            outdated.directory, "client-1", tmp_path / "log", "--standby", "--contents", tmp_path / "folder"
        )
        stack.callback(server.kill)
        server.says("standing by" if stands_by else "serving")
        eventually(lambda: cluster.load(outdated.directory).content == changed[1].content)
        server.stop()


def test_a_mount_starts_although_its_rights_were_narrowed_while_it_was_off(changed, outdated, tmp_path):
    with clusters.mounted(outdated.directory, tmp_path / "m", "--client", "client-2"):
        assert cluster.load(outdated.directory).content == changed[1].content


@pytest.mark.full
def test_a_client_that_was_off_finds_a_server_with_new_keys_and_needs_all_other_votes(tmp_path, patient_clients):
    made = cluster.create(tmp_path / "c", b=1)
    laptop = client_machine(made, tmp_path / "laptop")
    new = rotate_server(made.directory, 0)
    with clusters.started(new, range(5)):
        assert ConfigFollower("client-1").latest(laptop) is laptop
        processes.start_and_wait(new, [5], clusters.ASYNC)

        async def run():
            async with open_client(laptop, None, REGISTRY) as core, trio.open_nursery() as nursery:
                assert core.unreached() == [0]
                nursery.start_soon(partial(follow_file, core, poll=partial(status_through, core)))
                await until(lambda: not core.unreached())
                nursery.cancel_scope.cancel()

        trio.run(run)
    assert cluster.load(laptop.directory).content == new.content
