"""A trusted key makes the kinds of change that an operator has named, and no others."""

import dataclasses
import shutil
import ssl
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography import x509

from qunfs.cluster import (
    Client,
    Cluster,
    Genesis,
    Server,
    Times,
    accepting,
    config_diff,
    config_updates,
    create,
    keys,
    load,
    resizing,
    unreviewed,
)
from qunfs.cluster.file import parse, text_of
from qunfs.cluster.history import link_of, next_version
from qunfs.cluster.snapshots import DropOrder, ScheduleRule, Snapshots
from qunfs.cluster.tables import KEYS
from qunfs.cluster.times import TIME_KEYS
from qunfs.cluster.unreviewed import KINDS, REVIEW, SETTINGS, STEP_MAX, Trust, install_if_trusted, kinds_of, set_trust
from qunfs.net.certificates import self_signed
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold

ALWAYS_REVIEWED = {
    "": "format identity b t levels local_sockets contents key_fingerprint reserve_bytes protocol server_set genesis "
    "times snapshots server client resize loss_accepted_in loads_objects",
    "genesis": "uid gid mode time_ns",
    "times": "rest_after bury_after gc_every gc_grace scrub_every keep_max",
    "snapshots": "drops",
    "server": "index host port block_port mac_public certificate replacement",
    "resize": "server_set b t server key",
    "key": "index certificate",
}
VOLUME = 1 << 62
HOURLY = Snapshots((ScheduleRule(3600, 86400),))


def certificate(name: str) -> bytes:
    return ssl.PEM_cert_to_DER_cert(self_signed(name)[0])


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    directory = tmp_path_factory.mktemp("trust") / "c"
    create(directory, b=0, clients=["admin", "other"], contents="replicated")
    config_updates.add_client(directory, "ann", squash="root", uids=(1000, 2000), gids=(1000, 2000))
    config_updates.add_client(directory, "gone", squash="root")
    config_updates.add_client(directory, "guest", rights="ro", volume=VOLUME)
    config_updates.add_client(directory, "last", squash="root")
    config_updates.remove_client(directory, "gone")
    return config_updates.remove_client(directory, "last")


@pytest.fixture
def old(original: Cluster, tmp_path: Path) -> Cluster:
    """A server's directory in which the client admin is trusted with every kind."""
    cluster = load(shutil.copytree(original.directory, tmp_path / "c"))
    set_trust(cluster.directory, cluster.client("admin"), KINDS)
    return cluster


def written(cluster: Cluster, text: str | None = None) -> Cluster:
    return parse(cluster.directory / "cluster.toml", (text or text_of(cluster)).encode())


def after(old: Cluster, **changes) -> Cluster:
    return written(next_version(replace(old, **changes), old))


def with_client(old: Cluster, which: str, **changes) -> Cluster:
    return after(old, clients=tuple(replace(one, **changes) if one.name == which else one for one in old.clients))


def adding(old: Cluster, **settings) -> Cluster:
    new = Client(old.highest_index + 1, "new", certificate("new"), squash="root")
    return after(old, clients=(*old.clients, replace(new, **settings)))


def without(old: Cluster, name: str) -> Cluster:
    return after(old, clients=tuple(one for one in old.clients if one.name != name))


def resealed(cluster: Cluster, **changes) -> Cluster:
    """Return a changed file whose history ends with its own hash, as a forger would write it."""
    new = replace(cluster, **{"history": cluster.history[:-1]} | changes)
    return written(replace(new, history=(*new.history, link_of(new))))


def installs(old: Cluster, new: Cluster, sender: str = "admin") -> bool:
    before = load(old.directory).content
    is_installed = install_if_trusted(old, old.client(sender).certificate_der, new.content)
    assert load(old.directory).content == (new.content if is_installed else before)
    return is_installed


def test_every_setting_is_classified() -> None:
    """For a new setting, add a rule to ``unreviewed.SETTINGS``, or add it to ``ALWAYS_REVIEWED``."""
    reviewed = [(table, key) for table, names in ALWAYS_REVIEWED.items() for key in names.split()]
    assert sorted([*SETTINGS, *reviewed]) == sorted((table, key) for table, names in KEYS.items() for key in names)


def test_every_field_has_its_kind(original: Cluster) -> None:
    old = original
    of_client = {
        "index": (old.highest_index + 1, {REVIEW}),
        "name": ("anna", {REVIEW}),
        "certificate_der": (certificate("anna"), {REVIEW}),
        "rights": ("ro", {"revoke"}),
        "squash": ("none", {"grant"}),
        "uids": ((1001, 2001), {"grant", "revoke"}),
        "gids": ((999, 2000), {"grant"}),
        "quota_bytes": (5, {"quota"}),
        "volume": (VOLUME, {REVIEW}),
    }
    assert {*of_client, "moves"} == {field.name for field in dataclasses.fields(Client)}
    for name, (value, kinds) in of_client.items():
        assert kinds_of(old, with_client(old, "ann", **{name: value})) == kinds, name

    of_server = {"host": "a", "port": 1, "block_port": 1, "certificate_der": certificate("s")}
    of_server |= {"mac_public": bytes(32), "replacement": bytes(8)}
    assert {*of_server, "index"} == {field.name for field in dataclasses.fields(Server)}
    changes = [{"servers": (replace(old.servers[0], **{name: value}),)} for name, value in of_server.items()]
    changes += [{"times": replace(Times(), **{f"{key}_s": 999 * 86400.0})} for key in TIME_KEYS]
    of_cluster = {"identity": bytes(16), "genesis": Genesis(1, 1, 0, 0), "local_sockets": False, "reserve_bytes": 1}
    of_cluster |= {"key_fingerprint": bytes(16), "server_set": 2, "loss_accepted_in": 1, "loads_objects": True}
    of_cluster |= {"snapshots": Snapshots(drops=(DropOrder(1, 0),))}
    for change in [*changes, *({name: value} for name, value in of_cluster.items())]:
        assert kinds_of(old, after(old, **change)) == {REVIEW}, change
    older = resealed(old, protocol=old.protocol - 1)
    assert kinds_of(older, after(older, protocol=old.protocol)) == {REVIEW}

    tested_apart = {"quorums", "servers", "clients", "times", "protocol", "resize", "version", "history"}
    others = {"retired_index", "directory", "stamp", "content", "ignored_keys"}
    assert {*of_cluster, *tested_apart, *others} == {field.name for field in dataclasses.fields(Cluster)}


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_needs_its_own_trust(old: Cluster, kind: str) -> None:
    new = {
        "quota": with_client(old, "ann", quota_bytes=1),
        "schedule": after(old, snapshots=HOURLY),
        "revoke": without(old, "guest"),
        "grant": adding(old),
    }[kind]
    set_trust(old.directory, old.client("admin"), KINDS.keys() - {kind})
    assert not installs(old, new)
    set_trust(old.directory, old.client("admin"), [kind])
    assert installs(old, new)
    assert (old.directory / "cluster.toml.old").read_bytes() == old.content


def test_commands_keep_their_kinds_in_a_file_with_notes(old: Cluster) -> None:
    path = old.directory / "cluster.toml"
    path.write_text(f"owner = 'us'  # ours\n{path.read_text()}room = 7\n")
    for kind, change in (
        ("grant", lambda: config_updates.add_client(old.directory, "bob", uids=(7, 7))),
        ("schedule", lambda: config_updates.set_schedule(old.directory, HOURLY.schedule)),
        ("schedule", lambda: config_updates.set_schedule(old.directory, ())),
        ("revoke", lambda: config_updates.remove_client(old.directory, "bob")),
    ):
        assert kinds_of(load(old.directory), change()) == {kind}


def test_only_the_pinned_key_of_an_admin_is_trusted(old: Cluster) -> None:
    assert not installs(old, after(old, snapshots=HOURLY), sender="other")
    for change in ({"certificate_der": certificate("rotated")}, {"rights": "ro"}):
        in_use = with_client(old, "admin", **change)
        (old.directory / "cluster.toml").write_bytes(in_use.content)
        assert not installs(in_use, after(in_use, snapshots=HOURLY))


def test_nothing_is_trusted_without_a_sound_file(old: Cluster) -> None:
    path = old.directory / unreviewed.TRUST_FILE
    text = path.read_text()
    for damaged in ("", "\0", text.replace("format = 1", "format = 2"), f"{text}until = 2020-01-01\n"):
        path.write_text(damaged)
        assert not installs(old, after(old, snapshots=HOURLY))
        with pytest.raises(LocalError):
            unreviewed.trust_in(old.directory)
    path.write_text(text.replace('"quota"', f'"{REVIEW}"'))
    assert not installs(old, after(old, loads_objects=True))
    set_trust(old.directory, None)
    assert not installs(old, after(old, snapshots=HOURLY))


def test_stored_file_is_read(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("format-1-unreviewed.toml"), tmp_path / unreviewed.TRUST_FILE)
    assert unreviewed.trust_in(tmp_path) == Trust("ab" * 32, frozenset({"quota", "revoke"}))


def test_clients_that_may_be_root_are_always_reviewed(old: Cluster) -> None:
    assert not installs(old, adding(old, squash="none"))
    assert not installs(old, adding(old, squash="none", rights="ro"))
    assert not installs(old, adding(old, squash="none", gids=(1, 5)))
    assert not installs(old, with_client(old, "ann", squash="none", uids=(0, 2000)))
    assert not installs(old, with_client(old, "guest", volume=0))
    assert not installs(old, with_client(old, "other", squash="root"))
    assert not installs(old, with_client(old, "other", quota_bytes=1))
    assert not installs(old, without(old, "other"))
    assert installs(old, adding(old, squash="none", volume=VOLUME))


def test_unknown_keys_wait(old: Cluster) -> None:
    new = adding(old)
    text = text_of(new)
    for place in ("format =", "uid =", "port =", 'name = "ann"', 'name = "new"'):
        assert not installs(old, written(new, text.replace(f"\n{place}", f"\nfuture = 1\n{place}", 1))), place


def test_setting_cannot_be_switched_off_through_its_spelling(original: Cluster) -> None:
    """A value that the lenient reading refuses makes the parser ignore all keys with unusual spellings."""
    new = after(original, snapshots=HOURLY)
    old = written(original, text_of(original).replace("\nvolume =", "\nVolume ="))
    text = text_of(replace(new, history=())).replace("\nvolume =", "\nVolume =")
    assert old.client("guest").volume
    new = written(new, f"history = 'none'\n{text}")
    assert not new.client("guest").volume
    assert REVIEW in kinds_of(replace(old, history=()), new)


def test_reviewed_change_cannot_hide_behind_a_trusted_one(old: Cluster) -> None:
    assert not installs(old, after(after(old, loads_objects=True), snapshots=HOURLY))
    assert installs(old, after(without(old, "ann"), snapshots=HOURLY))


def test_versions_and_history_cannot_be_forged(old: Cluster) -> None:
    new = after(old, snapshots=HOURLY)
    assert not installs(old, resealed(new, version=old.version + STEP_MAX + 1))
    assert not installs(old, resealed(new, history=new.history[1:-1]))
    for version in (old.version, new.version):
        assert not installs(old, resealed(new, history=(*new.history[:-1], (version, "0" * 32))))
    assert not installs(old, written(replace(new, snapshots=Snapshots())))
    assert installs(old, resealed(new, version=old.version + STEP_MAX))


def test_indexes_cannot_be_reused_or_used_up(old: Cluster) -> None:
    for index in (4, old.highest_index, old.highest_index + STEP_MAX + 1):
        assert not installs(old, adding(old, index=index))
    for retired_index in (0, 2**32 - 1):
        assert not installs(old, resealed(after(old), retired_index=retired_index))
    assert not installs(old, after(old, clients=old.clients[::-1]))


def test_bad_content_waits(old: Cluster) -> None:
    name = next(iter(x509.load_der_x509_certificate(old.servers[0].certificate_der).subject)).value
    assert not installs(old, adding(old, certificate_der=certificate(name)))
    for content in (b"", b"\xff\0", b"a = " + b"[" * 5000, after(old).content[:-300], old.content):
        assert not installs(old, replace(old, content=content))


def test_operators_own_file_is_not_overwritten(old: Cluster) -> None:
    (old.directory / "cluster.toml").write_bytes(old.content.replace(b"port = ", b"port =  "))
    assert not installs(old, after(old, snapshots=HOURLY))


def test_held_lock_is_not_waited_for(old: Cluster) -> None:
    new = after(old, snapshots=HOURLY)
    with keys.lock_directory(old.directory), pytest.raises(BlockingIOError):
        installs(old, new)
    assert installs(old, new)
    assert install_if_trusted(old, old.client("admin").certificate_der, new.content), "as for a second replica"
    assert (old.directory / "cluster.toml.old").read_bytes() == old.content


def test_large_file_waits(old: Cluster) -> None:
    new = after(old, snapshots=HOURLY)
    assert not installs(old, replace(new, content=new.content.ljust((1 << 20) + 1, b"#")))
    assert installs(old, replace(new, content=new.content.ljust(1 << 20, b"#")))


def test_unknown_keys_do_not_flood_the_log(old: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    junk = "".join(f"key{number} = 1\n" for number in range(1000)).encode()
    assert not installs(old, replace(old, content=junk + after(old).content))
    assert len(caplog.records) == 100


def test_any_failure_of_a_parser_makes_it_wait(old: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unreviewed, "_settings", Mock(side_effect=RecursionError))
    assert not installs(old, after(old, snapshots=HOURLY))


@pytest.mark.parametrize("place", ["format =", "uid =", "port =", 'name = "ann"'])
def test_review_ends_with_the_ignored_keys(old: Cluster, place: str) -> None:
    def last_line(keys: str) -> str:
        text = text_of(after(old)).replace(f"\n{place}", f"\n{keys}{place}", 1)
        return accepting.review(old.directory, text.encode(), Path("new")).lines[-1]

    assert "future" in last_line("future = 1\n")
    assert "\x1b" not in last_line('"\\u001b[2J" = 1\n')
    assert "101" in last_line("".join(f"{'a' * length} = 1\n" for length in range(1, 102)))


def test_ignored_keys_include_those_of_a_resize(old: Cluster) -> None:
    begun = resizing.begin(old.directory, threshold(0, 1))
    assert begun.ignored_keys == ()
    head, header, tail = text_of(begun).partition("[resize]")
    tail = tail.replace("\nport =", "\nfuture = 1\nport =", 1)
    assert len(parse(Path("new"), f"{head}{header}\nfuture = 1{tail}future = 1\n".encode()).ignored_keys) == 3


def test_review_shows_another_order(original: Cluster) -> None:
    assert len(config_diff.changes(original, after(original, clients=original.clients[::-1]))) == 1
    assert len(config_diff.changes(original, without(original, "ann"))) == 1
