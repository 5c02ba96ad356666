"""What a replica does with a proposed cluster.toml, and what ``accept`` then finds.  No process runs."""

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import typer

from qunfs import cluster
from qunfs.admin import config_exchange, waiting_files
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.cli.accept import accept
from qunfs.cluster import config_updates, keys, load, unreviewed
from qunfs.cluster.file import file_hash
from qunfs.net.config_messages import CONTENT_BYTES_MAX, Outcome
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from qunfs.server import proposals
from qunfs.server.reloading import ReplicaConfig


class Site:
    """An admin's directory with the admins ann and bob and the ordinary client guest, and a server's copy of it."""

    def __init__(self, folder):
        self.admin, self.server = folder / "admin", folder / "server"
        cluster.create(self.admin, b=1, clients=["ann", "bob"])
        config_updates.add_client(self.admin, "guest", squash="root")
        shutil.copytree(self.admin, self.server)
        self.config = ReplicaConfig(load(self.server), 0, lambda _: None)
        self.replica = proposals.Proposals(self.config, 0, self.config.reload)
        self.answers = [None] * 6
        self.served = {}

    def propose(self, name, content):
        return self.replica.take(Peer("client", self.config.cluster.client(name).index), content)

    def change(self, name="new"):
        return config_updates.add_client(self.admin, name, squash="root").content

    def slots(self):
        return {path.name: path.read_bytes() for path in self.server.glob("servers/0/proposals/*")}

    def chosen(self, sha256=None):
        return waiting_files.choose(self.server, sha256, print).content

    def use(self, content, *servers):
        self.served[file_hash(content)] = content
        for server in servers:
            self.answers[server] = {"file_version": 9, "file_sha256": file_hash(content)}


@pytest.fixture
def site(tmp_path, monkeypatch):
    made = Site(tmp_path)
    monkeypatch.setattr(config_exchange, "status_as", lambda known, *_: ClusterStatus(known, made.answers))
    monkeypatch.setattr(config_exchange, "fetch", lambda *arguments: made.served[arguments[-1]])
    return made


def test_a_proposal_waits_without_effect_and_outlives_a_restart(site):
    before = site.config.cluster.content
    assert site.propose("ann", new := site.change()) is Outcome.WAITS
    assert (load(site.server).content, site.config.file_sha256) == (before, file_hash(before))
    assert proposals.Proposals(site.config, 0, site.config.reload).hashes() == site.replica.hashes() == [file_hash(new)]
    assert site.chosen() == new
    assert site.propose("ann", before) is Outcome.IN_USE


def test_a_stored_slot_and_stored_trust_are_read(tmp_path):
    """The folder is what a server's machine had when these formats were new.  Never write it again."""
    stored = load(shutil.copytree(Path(__file__).with_name("proposals-1"), tmp_path / "c"))
    ((admin, content),) = proposals.stored(stored, 0).items()
    assert unreviewed.install_if_trusted(stored, admin.certificate_der, content)
    assert (admin.name, load(stored.directory).client("guest").squash) == ("ann", "root")


def test_a_trusted_proposal_imports_no_code(tmp_path):
    """After an upgrade on disk, that code would be another release's."""
    program = """
import sys
import qunfs.server.service
from qunfs.cluster import load, unreviewed
from qunfs.server import proposals
stored = load(sys.argv[1])
((admin, content),) = proposals.stored(stored, 0).items()
before = set(sys.modules)
assert unreviewed.install_if_trusted(stored, admin.certificate_der, content)
print([name for name in sys.modules.keys() - before if name.startswith(("qunfs", "cryptography"))])
"""
    folder = shutil.copytree(Path(__file__).with_name("proposals-1"), tmp_path / "c")
    assert subprocess.check_output([sys.executable, "-c", program, folder], text=True) == "[]\n"


def test_only_admin_clients_may_propose(site):
    new = site.change()
    assert site.propose("guest", new) is Outcome.REFUSED
    assert site.replica.take(Peer("server", site.config.cluster.client("ann").index), new) is Outcome.REFUSED
    assert site.slots() == {}


def test_an_admin_has_one_slot_of_limited_size_and_displaces_nobody(site):
    site.propose("ann", new := site.change())
    for nonsense in (b"", b"\xff\xfe\x00", b"[" * 9999):
        assert site.propose("bob", nonsense) is Outcome.WAITS
        assert sorted(site.slots().values()) == sorted([new, nonsense])
        assert site.chosen() == new
    assert site.propose("bob", bytes(CONTENT_BYTES_MAX + 1)) is Outcome.REFUSED


def test_the_same_proposal_is_written_once(site):
    site.propose("ann", new := site.change())
    (slot,) = site.server.glob("servers/0/proposals/*")
    inode = slot.stat().st_ino
    assert (site.propose("ann", new), slot.stat().st_ino) == (Outcome.WAITS, inode)


def test_a_slot_that_cannot_be_written_is_reported(site):
    (site.server / "servers/0/proposals").touch()
    assert (site.propose("ann", site.change()), site.replica.hashes()) == (Outcome.NOT_STORED, [])


def test_the_proposal_of_a_removed_admin_is_not_offered_and_is_deleted(site):
    without_bob = config_updates.remove_client(site.admin, "bob").content
    site.propose("bob", later := site.change())
    (site.server / "cluster.toml").write_bytes(without_bob)
    site.config.reload()
    assert site.replica.hashes() == []
    with pytest.raises(LocalError):
        site.chosen(file_hash(later))
    site.propose("ann", later)
    assert len(site.slots()) == 1


def test_of_several_proposals_the_hash_chooses(site):
    site.propose("ann", first := site.change("one"))
    site.propose("bob", second := site.change("two"))
    with pytest.raises(LocalError, match="--hash"):
        site.chosen()
    assert (site.chosen(file_hash(first)), site.chosen(file_hash(second))) == (first, second)


def test_yes_needs_the_whole_hash_of_what_waits_now(site):
    site.propose("ann", seen := site.change("one"))
    for sha256 in (None, "", file_hash(seen)[:63]):
        with pytest.raises(typer.BadParameter):
            accept(site.server, sha256=sha256, yes=True)
    site.propose("ann", swapped := site.change("two"))
    for file in (None, site.admin / "cluster.toml"):
        with pytest.raises(LocalError):
            accept(site.server, file, sha256=file_hash(seen), yes=True)
    assert load(site.server).content == site.config.cluster.content
    for _ in range(2):
        accept(site.server, sha256=file_hash(swapped).upper(), yes=True)
        assert load(site.server).content == swapped
    with pytest.raises(LocalError):
        site.chosen()


def test_a_file_that_only_liars_may_use_is_not_offered(site):
    site.use(new := site.change(), 4)
    with pytest.raises(LocalError):
        site.chosen()
    site.use(new, 5)
    assert site.chosen() == new


def test_a_trusted_change_is_used_at_once_also_by_a_second_replica_of_the_directory(site):
    other = ReplicaConfig(replace(site.config.cluster), 1, lambda _: None)
    ann = site.config.cluster.client("ann")
    unreviewed.set_trust(site.server, ann, ["revoke"])
    new = config_updates.remove_client(site.admin, "guest").content
    assert site.propose("bob", new) is Outcome.WAITS
    assert site.propose("ann", new) is Outcome.IN_USE
    assert proposals.Proposals(other, 1, other.reload).take(Peer("client", ann.index), new) is Outcome.IN_USE
    assert site.config.cluster.content == other.cluster.content == new
    assert site.propose("ann", site.change()) is Outcome.WAITS


def test_a_trusted_change_is_stored_while_the_directory_is_locked(site):
    unreviewed.set_trust(site.server, site.config.cluster.client("ann"), ["grant"])
    with keys.lock_directory(site.server):
        assert site.propose("ann", new := site.change()) is Outcome.BUSY
    assert site.chosen() == new
    assert site.propose("ann", new) is Outcome.IN_USE
