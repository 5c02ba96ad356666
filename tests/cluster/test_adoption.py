"""When a client takes a cluster.toml from its servers, and where it keeps it."""

import errno
from dataclasses import replace

import pytest

from qunfs import cluster
from qunfs.admin.config_exchange import newer_files
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.cluster import fork_check, keys
from qunfs.cluster.adoption import adopt, elected
from qunfs.cluster.config_updates import add_client
from qunfs.cluster.file import ProgramTooOld
from qunfs.cluster.reload_check import successor
from qunfs.protocol.model.errors import LocalError
from tests.support.client_machines import client_machine

NEW = (2, "new")


@pytest.fixture
def admin(tmp_path):
    return cluster.create(tmp_path / "admin", b=1)


@pytest.fixture
def laptop(admin, tmp_path):
    return client_machine(admin, tmp_path / "laptop")


def winner(cluster, votes):
    answers = [None] * cluster.n
    for server, (version, sha256) in votes.items():
        answers[server] = {"file_version": version, "file_sha256": sha256}
    return elected(cluster, newer_files(ClusterStatus(cluster, answers)))


def votes(*said):
    return dict(enumerate(said))


def test_only_a_quorum_elects(admin):
    for count in range(5):
        assert winner(admin, votes(*[NEW] * count)) is None
    assert winner(admin, votes((10**9, "lie"), *[NEW] * 5)) == ("new", [1, 2, 3, 4, 5])


def test_votes_for_two_files_of_one_version_do_not_add_up(admin):
    assert winner(admin, votes(*[NEW] * 3, *[(2, "fork")] * 3)) is None


def test_replicas_of_an_older_release_do_not_vote(admin):
    assert winner(admin, votes(*[(2, None)] * 6)) is None


def test_a_file_that_is_not_newer_is_not_elected(admin):
    assert winner(replace(admin, version=2), votes(*[NEW] * 6)) is None


def test_a_client_installs_the_file_and_records_it(admin, laptop):
    new = add_client(admin.directory, "carol")
    assert adopt(laptop, new.content).version == 2
    assert cluster.load(laptop.directory).content == new.content
    assert list(fork_check.others(laptop).values()) == [replace(new, directory=laptop.directory)]


@pytest.mark.parametrize("obstacle", ["servers", "cards", "link", "read-only"])
def test_a_client_that_must_not_or_cannot_write_adopts_in_memory(admin, laptop, obstacle, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    new = add_client(admin.directory, "carol")
    path = laptop.directory / "cluster.toml"
    if obstacle == "link":
        path.symlink_to(path.rename(path.with_name("of-a-server.toml")))
    elif obstacle == "read-only":
        monkeypatch.setattr(keys, "replace", refuse)
    else:
        (laptop.directory / obstacle).mkdir()
    assert adopt(laptop, new.content).client("carol")
    assert path.read_bytes() == laptop.content
    assert not fork_check.others(laptop), "a server here would refuse to start"


def test_a_client_stays_ahead_of_a_directory_that_catches_up_slowly(admin, laptop):
    (laptop.directory / "servers").mkdir()
    second, third = (add_client(admin.directory, name) for name in ("carol", "dave"))
    ahead = adopt(laptop, third.content)
    (laptop.directory / "cluster.toml").write_bytes(second.content)
    assert successor(ahead, may_be_ahead=True) == ahead
    with pytest.raises(LocalError):
        successor(ahead)


def test_a_fork_of_the_version_in_memory_is_refused(admin, laptop, tmp_path):
    (laptop.directory / "servers").mkdir()
    other = client_machine(admin, tmp_path / "other")
    ahead = adopt(laptop, add_client(admin.directory, "carol").content)
    add_client(other.directory, "dave")
    with pytest.raises(LocalError):
        adopt(ahead, add_client(other.directory, "erin").content)


def test_a_change_that_was_made_here_is_not_overwritten(admin, laptop):
    own = add_client(laptop.directory, "dave")
    with pytest.raises(LocalError):
        adopt(laptop, add_client(admin.directory, "carol").content)
    assert cluster.load(laptop.directory).content == own.content


def test_a_protocol_that_this_release_cannot_speak_is_not_installed(admin, laptop):
    content = add_client(admin.directory, "carol").content
    with pytest.raises(ProgramTooOld):
        adopt(laptop, content.replace(b"protocol = %d" % admin.protocol, b"protocol = %d" % (admin.protocol + 1)))
    assert cluster.load(laptop.directory).content == laptop.content
