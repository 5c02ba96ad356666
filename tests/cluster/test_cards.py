"""Cards survive e-mail, bad ones are refused, and accepting a file is safe at every step."""

import contextlib
import itertools
import os
import random
import shutil
import textwrap
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.cluster import Cluster, accepting, cards, config_updates, create, keys, load, resizing
from qunfs.cluster.cards import Card
from qunfs.cluster.file import text_of
from qunfs.cluster.history import next_version
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


TEXT = Path(__file__).with_name("format-1.card").read_text()
HOST = "127.0.0.1"


def reviewed(directory: Path, cluster: Cluster) -> accepting.Review:
    return accepting.review(directory, text_of(cluster).encode(), Path("sent.toml"))


@pytest.fixture
def admin(tmp_path: Path) -> Cluster:
    """A cluster whose only server has accepted it in the directory ``s``."""
    made = create(tmp_path / "c", b=0, clients=1, addresses=[cards.create(tmp_path / "s", HOST, 9000)])
    accepting.install(reviewed(tmp_path / "s", made))
    return made


def test_stored_card_is_read_however_it_was_mailed() -> None:
    for text in (
        TEXT,
        TEXT.replace("\n", "\r\n"),
        TEXT.replace("--", "\u2014").replace(" ", "\u00a0"),
        textwrap.indent(textwrap.fill(TEXT, 17), " > >\t"),
        f"Grüße,\n{TEXT}\n-- \nYou wrote:\n{textwrap.indent(TEXT, '> ')}",
    ):
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-be", "cp1252"):
            card = cards.parse_untrusted(text.encode(encoding))
            assert (card, card.text()) == (("a.example", 9000), TEXT)


@pytest.mark.filterwarnings("ignore:.*serial number")
def test_damage_never_gives_another_card() -> None:
    rng = random.Random(1)
    card = cards.parse_untrusted(TEXT.encode())

    def damaged(data: bytes) -> bytes:
        at = rng.randrange(len(data))
        return data[:at] + rng.randbytes(rng.choice((0, 1, 1, 5))) + data[at + rng.choice((0, 1, 1, 64, 999)) :]

    for _ in range(1000):
        with_right_checksum = Card.of(*card, damaged(card.certificate_der), card.mac_public).text()
        for text in (damaged(TEXT.encode()), with_right_checksum.encode()):
            with contextlib.suppress(ValueError):
                assert cards.parse_untrusted(text).text() == TEXT


@pytest.mark.quick
def test_bad_cards_are_refused_with_the_reason(tmp_path: Path) -> None:
    card = cards.create(tmp_path, HOST, 9000)
    for reason, text in {
        "BEGIN": "",
        "END": TEXT[:200],
        "checksum": TEXT[:200] + TEXT[204:],
        "several": TEXT + card.text(),
        "address": Card.of("\x1b[2J", 1, card.certificate_der, card.mac_public).text(),
        "MAC key": Card.of(*card, card.certificate_der, bytes(32)).text(),
        "named after": Card.of(*card, keys.new_certificate(tmp_path, "other"), card.mac_public).text(),
    }.items():
        with pytest.raises(ValueError, match=reason):
            cards.parse_untrusted(text.encode())


def test_duplicates_are_refused_and_leave_nothing(admin: Cluster, tmp_path: Path) -> None:
    old = admin.servers[0]
    fresh = cards.create(tmp_path / "t", HOST, 9001)
    first = Card.of(HOST, 9000, old.certificate_der, old.mac_public)
    respelled = old.mac_public[:-1] + bytes([old.mac_public[-1] | 0x80])
    (tmp_path / "d").mkdir()
    before = set(tmp_path.rglob("*"))
    for reason, card in {
        "same certificate": Card.of(*fresh, old.certificate_der, fresh.mac_public),
        "same MAC key": Card.of(*fresh, fresh.certificate_der, respelled),
    }.items():
        with pytest.raises(LocalError, match=reason):
            create(tmp_path / "d", b=0, addresses=[first, card])
        with pytest.raises(LocalError, match=reason):
            config_updates.rotate_server(admin.directory, 0, card)
        with pytest.raises(LocalError, match=reason):
            resizing.begin(admin.directory, admin.quorums, [card])
    assert set(tmp_path.rglob("*")) == before


def test_waiting_keys_are_kept(admin: Cluster, tmp_path: Path) -> None:
    made = [cards.create(tmp_path / "s", HOST, port).text() for port in (9000, 9001)]
    accepting.install(reviewed(tmp_path / "s", admin))
    assert made == [cards.create(tmp_path / "s", HOST, port).text() for port in (9000, 9001)]


def test_wrong_files_are_refused(admin: Cluster, tmp_path: Path) -> None:
    second = config_updates.add_client(admin.directory, "ann")
    stale = reviewed(tmp_path / "s", admin)
    accepting.install(reviewed(tmp_path / "s", second))
    with pytest.raises(LocalError, match="older"):
        accepting.install(stale)

    def edited(**changes: object) -> Cluster:
        return next_version(replace(second, **changes), second)

    namesake = keys.new_certificate(tmp_path, f"QUNFS  {admin.identity.hex()} client 1")
    for reason, file in {
        "older": admin,
        "fork": next_version(admin, admin),
        "another cluster": edited(identity=bytes(16)),
        "cut short": replace(second, clients=admin.clients),
        "genesis": edited(genesis=replace(admin.genesis, mode=0o777)),
        "certificate name": edited(clients=(*admin.clients, replace(second.clients[1], certificate_der=namesake))),
        "X25519": edited(servers=(replace(admin.servers[0], mac_public=bytes(32)),)),
        "mac_public": edited(servers=(replace(admin.servers[0], mac_public=b"x" * 32),)),
    }.items():
        with pytest.raises(LocalError, match=reason):
            reviewed(tmp_path / "s", file)
    with pytest.raises(LocalError, match="names no keys"):
        reviewed(tmp_path / "empty", admin)


@pytest.mark.parametrize("is_first", [True, False])
def test_accept_can_be_repeated_after_a_crash_at_any_step(admin: Cluster, tmp_path: Path, is_first: bool) -> None:
    original = tmp_path / ("t" if is_first else "s")
    new = config_updates.rotate_server(admin.directory, 0, cards.create(original, HOST, 9000))

    def crashing(call, steps):
        def step(*args, **options):
            if next(steps) <= 0:  # All later calls fail too, so nothing is cleaned up.
                raise SystemExit
            return call(*args, **options)

        return step

    for count in itertools.count():
        directory = shutil.copytree(original, tmp_path / str(count))
        steps = itertools.count(count, -1)
        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SystemExit):
            for name in ("mkdir", "fchmod", "fsync", "rename", "replace", "unlink", "rmdir"):
                patch.setattr(os, name, crashing(getattr(os, name), steps))
            accepting.install(reviewed(directory, new))
            break
        if not is_first or (directory / "cluster.toml").exists():
            assert load(directory).server_tls(0)
            assert load(directory).pair_keys(0)
        again = accepting.install(reviewed(directory, new))
        assert again.server_tls(0).key.read_bytes() == next(original.glob("cards/*/key.pem")).read_bytes()
        assert again.pair_keys(0)
        assert not cards.waiting(directory)
    assert count > 20


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_leaves_all_files_to_the_owner(tmp_path: Path) -> None:
    (own := tmp_path / "s").mkdir()
    os.chown(own, 1234, 1234)
    cards.create(own, HOST, 9001)
    accepting.install(reviewed(own, create(tmp_path / "c", b=0, addresses=[cards.create(own, HOST, 9000)])))
    assert {path.stat().st_uid for path in own.rglob("*")} == {1234}


def test_a_first_file_that_was_copied_into_place_is_shown_in_full(tmp_path: Path) -> None:
    made = create(tmp_path / "c", b=0, addresses=[cards.create(tmp_path / "s", HOST, 9000)])
    expected = reviewed(tmp_path / "s", made).lines
    shutil.copy(made.directory / "cluster.toml", tmp_path / "s")
    assert reviewed(tmp_path / "s", made).lines == expected


def test_the_end_of_a_resize_is_compared_with_the_accepted_new_servers(admin: Cluster, tmp_path: Path) -> None:
    begun = resizing.begin(admin.directory, admin.quorums, [cards.create(tmp_path / "t", HOST, 9001)])
    accepting.install(reviewed(tmp_path / "s", begun))
    ended = resizing.end(admin.directory, switch=True)
    swapped = next_version(replace(ended, servers=(cards.create(tmp_path / "u", HOST, 9001).server(0),)), begun)
    for file, further in ((ended, []), (swapped, ["  has other keys for server 0"])):
        changes = [line for line in reviewed(tmp_path / "s", file).lines if line.startswith("  ")]
        assert changes == ["  finishes the resize, so that only its new servers remain", *further]


def test_the_card_of_a_cancelled_resize_is_refused(admin: Cluster, tmp_path: Path) -> None:
    card = cards.create(tmp_path / "s", HOST, 9001)
    accepting.install(reviewed(tmp_path / "s", resizing.begin(admin.directory, admin.quorums, [card])))
    resizing.end(admin.directory, switch=False)
    with pytest.raises(LocalError, match=r"already used for server 2\.0.*qunfs card"):
        reviewed(tmp_path / "s", resizing.begin(admin.directory, admin.quorums, [card]))
    resizing.end(admin.directory, switch=False)
    again = resizing.begin(admin.directory, admin.quorums, [cards.create(tmp_path / "s", HOST, 9001)])
    assert accepting.install(reviewed(tmp_path / "s", again)).sets()[1].has_keys(0)


def test_first_mistakes_are_explained(tmp_path: Path) -> None:
    twice, other = (cards.create(tmp_path / "s", HOST, port) for port in (9000, 9001))
    with pytest.raises(LocalError, match="qunfs accept"):
        load(tmp_path / "s")
    with pytest.raises(LocalError, match=f"servers 0 and 2 have the same address, {HOST}:9000"):
        create(tmp_path / "c", b=0, addresses=[twice, other, twice])
