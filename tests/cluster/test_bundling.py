"""A bundle installs only the keys that its cluster.toml names, and a bad one changes nothing."""

import io
import random
import tarfile
from pathlib import Path

import pytest

from qunfs.cluster import Cluster, accepting, bundling, config_updates, create, load, resizing
from qunfs.protocol.model.errors import LocalError

SOURCE = Path("sent.tar")


@pytest.fixture
def admin(tmp_path: Path) -> Cluster:
    return create(tmp_path / "c", b=0, clients=["ann", "bob"], contents="replicated")


def accept(directory: Path, packed: bytes) -> Cluster:
    content, private = bundling.unpack(SOURCE, packed)
    return accepting.install(accepting.review(directory, content, SOURCE, private))


def files_of(packed: bytes) -> dict[str, bytes]:
    content, private = bundling.unpack(SOURCE, packed)
    return private | {"cluster.toml": content}


def archive(files: dict[str, bytes], *more: tarfile.TarInfo) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as opened:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            opened.addfile(entry, io.BytesIO(content))
        for entry in more:
            opened.addfile(entry)
    return packed.getvalue()


def test_bundle_gives_what_tar_would(admin: Cluster, tmp_path: Path) -> None:
    packed = bundling.bundle(admin, [0], ["bob"])
    with tarfile.open(fileobj=io.BytesIO(packed)) as opened:
        modes = {entry.name: entry.mode for entry in opened}
    for _ in range(2):
        there = accept(tmp_path / "new/dir", packed)
        found = {str(path.relative_to(there.directory)): path.stat().st_mode for path in there.directory.rglob("*")}
        assert found.keys() == modes.keys()
        assert not any(found[name] & 0o777 & ~mode for name, mode in modes.items())
    assert there.content == admin.content
    assert there.pair_keys(0) == admin.pair_keys(0)
    assert there.contents_key("bob") == admin.contents_key("bob")


def test_new_keys_replace_old_ones_but_not_the_reverse(admin: Cluster, tmp_path: Path) -> None:
    accept(tmp_path / "s", first := bundling.bundle(admin, [0], []))
    accept(tmp_path / "s", bundling.bundle(config_updates.rotate_server(admin.directory, 0), [0], []))
    with pytest.raises(LocalError, match="older"):
        accept(tmp_path / "s", first)
    assert load(tmp_path / "s").server_tls(0)


def test_code_comes_only_for_a_new_server_and_is_shown(admin: Cluster, tmp_path: Path) -> None:
    moving = resizing.begin(admin.directory, admin.quorums, [("127.0.0.1", 1)])
    files = files_of(bundling.bundle(moving, [0], [], [0]))
    with pytest.raises(LocalError, match="does not belong"):
        accept(tmp_path / "s", archive(files | {"servers/0/types/bank.py": b"pass"}))
    content, private = bundling.unpack(SOURCE, archive(files | {"servers/2.0/types/bank.py": b"pass"}))
    review = accepting.review(tmp_path / "s", content, SOURCE, private)
    assert any("bank.py" in line for line in review.lines)
    assert (accepting.install(review).sets()[1].types_directory(0) / "bank.py").read_bytes() == b"pass"


def refuses(tmp_path: Path, packed: bytes) -> None:
    with pytest.raises(LocalError, match=SOURCE.name):
        accept(tmp_path / "s", packed)
    assert [path.name for path in tmp_path.iterdir()] == ["c"]


def test_foreign_files_are_refused(admin: Cluster, tmp_path: Path) -> None:
    files = files_of(bundling.bundle(admin, [0], ["bob"]))
    for name in ("../x", str(tmp_path / "x"), "unreviewed.toml", "servers/0/data/x", "clients/ann/key.pem", "\x1b"):
        refuses(tmp_path, archive(files | {name: b"x"}))
    for kind in (tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE):
        entry = tarfile.TarInfo("clients")
        entry.type, entry.linkname = kind, "cluster.toml"
        refuses(tmp_path, archive(files, entry))
    refuses(tmp_path, archive(files | {"./cluster.toml": admin.content}))


def test_wrong_keys_are_refused(admin: Cluster, tmp_path: Path) -> None:
    files = files_of(bundling.bundle(admin, [0], ["bob"]))
    anns = {name.replace("ann", "bob"): key for name, key in files_of(bundling.bundle(admin, [], ["ann"])).items()}
    refuses(tmp_path, archive(files | anns))
    for name in files:
        refuses(tmp_path, archive({other: files[other] for other in files if other != name}))
        for content in (b"\xff", b"11" * 32, anns["clients/bob/key.pem"]):
            refuses(tmp_path, archive(files | {name: content}))


def test_damage_is_refused_or_harmless(admin: Cluster, tmp_path: Path) -> None:
    packed = bundling.bundle(admin, [0], [])
    end = packed.index(admin.content)
    for length in range(0, end + len(admin.content), 331):
        refuses(tmp_path, packed[:length])
    rng = random.Random(1)
    for at in rng.sample(range(end), 100):
        try:
            there = accept(tmp_path / "s", packed[:at] + rng.randbytes(1) + packed[at + 1 :])
        except LocalError:
            continue
        assert there.server_tls(0)
        assert there.pair_keys(0) == admin.pair_keys(0)
