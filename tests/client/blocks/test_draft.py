"""Trees, drafts, sealing and the cache."""

import os
import random
from types import SimpleNamespace

import pytest

from qunfs.client.blocks.cache import BlockCache, CacheRingFile
from qunfs.client.blocks.draft import FileDraft
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.blocks.encryption import ContentsCipher, Damaged
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.objects.codes import FILE_BYTES_MAX
from qunfs.objects.contents import is_root
from tests.support.file_layers import SEAL

pytestmark = pytest.mark.waiting_clock


@pytest.mark.full
@pytest.mark.parametrize("origin", [0, 254 * BLOCK_BYTES, (256**2 - 2) * BLOCK_BYTES, FILE_BYTES_MAX - 7 * BLOCK_BYTES])
@pytest.mark.parametrize("seed", range(3))
async def test_a_draft_is_like_an_array_of_bytes(blocks, origin, seed):
    chance = random.Random(seed)
    model = bytearray()
    draft = FileDraft(EncryptedStore(blocks, SEAL, BlockCache(memory_bytes=0)))
    draft.write(0, b"first" if origin else b"")
    for _ in range(120):
        at = max(0, chance.randrange(5) * BLOCK_BYTES + chance.randrange(-20, 20))
        length = chance.choice([1, 7, 30, BLOCK_BYTES, BLOCK_BYTES + 9])
        step = chance.random()
        if step < 0.7:
            data = chance.randbytes(length) if step < 0.55 else bytes(length)
            draft.write(origin + at, data)
            model = model.ljust(at, b"\0")
            model[at : at + length] = data
        elif step < 0.85:
            draft.begin_at(await draft.store())
        else:
            draft.begin_at(await draft.store(origin + at))
            model = model.ljust(at, b"\0")[:at]
        assert is_root(*draft.base)
        assert await draft.read(origin, 7 * BLOCK_BYTES) == model
        assert await draft.read(origin + at + 3, 11) == model[at + 3 : at + 14]
    assert not origin or await draft.read(0, 5) == b"first"


@pytest.mark.full
async def test_the_format_of_blocks_and_trees_stays(blocks):
    draft = FileDraft(EncryptedStore(blocks, SEAL))
    draft.write(3, b"known text\0")
    draft.write(300 * BLOCK_BYTES + 3, b"known text")
    draft.write(5 * BLOCK_BYTES, bytes(BLOCK_BYTES))
    assert (await draft.store()).root.hex() == "02d6e2389cbd42478caf04ea0760326110e2a5b39a81817fd7e3f9ac0935fd1062"
    assert len(blocks.kept) == 1 + 3  # equal blocks are one, zeros are none
    assert not any(b"known" in sealed for sealed in blocks.kept.values())


async def test_volumes_share_no_blocks_and_readers_need_no_volume(blocks):
    data = b"x" * (BLOCK_BYTES + 1)
    for volume in (0, 7, 9, 7):
        draft = FileDraft(EncryptedStore(blocks, SEAL), volume)
        reader = FileDraft(EncryptedStore(blocks, SEAL))
        draft.write(0, data)
        reader.begin_at(await draft.store())
        assert await reader.read(0, len(data)) == data
    assert len(blocks.kept) == 3 * 3


@pytest.mark.parametrize("sealed", [b"", bytes(20), bytes(64), ContentsCipher(bytes(32)).seal(b"text")])
def test_what_the_key_has_not_sealed_is_an_error(sealed):
    with pytest.raises(Damaged):
        SEAL.open(sealed)


def test_ranges_come_from_the_file_and_keep_their_block_there(tmp_path):
    chance = random.Random(2)
    cache = BlockCache(tmp_path, 200_000, 0)
    plain = chance.randbytes(5000)
    from_file = 0
    cache.add(b"used", plain)
    for number in range(300):
        cache.add(b"%d" % number, chance.randbytes(5000))
        start, end = sorted(chance.sample(range(9000), 2))
        part = cache.part(b"used", start, end)
        from_file += part is not None
        assert (cache.get(b"used")[start:end] if part is None else part) == plain[start:end]
    assert from_file > 250
    assert cache.part(b"0", 0, 1) is None
    cache.close()


def test_the_cache_stops_growing_when_others_fill_its_disk(tmp_path, monkeypatch):
    chance = random.Random(3)
    cache = BlockCache(tmp_path, 64 * BLOCK_BYTES, 0)
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=20, f_frsize=BLOCK_BYTES))
    plain = {b"%d" % number: chance.randbytes(BLOCK_BYTES) for number in range(50)}
    for name in plain:
        cache.add(name, plain[name])
    kept = [name for name in plain if name in cache]
    assert kept == list(plain)[-15:]
    assert all(cache.part(name, 0, 99) in (None, plain[name][:99]) for name in kept)
    assert cache.get(kept[0]) == plain[kept[0]]
    cache.close()


def test_the_cache_is_bounded_keeps_what_is_used_and_never_mixes_up(tmp_path):
    chance = random.Random(1)
    cache = BlockCache(tmp_path, 200_000, 0)
    plain = {b"%d" % number: chance.randbytes(chance.randrange(1, 9000)) for number in range(300)}
    for name in plain:
        cache.add(name, plain[name])
        assert cache.get(b"0") == plain[b"0"]
        other = chance.choice(list(plain))
        assert cache.get(other) in (None, plain[other])
    assert 100_000 < sum(len(plain[name]) for name in plain if name in cache) <= 200_000
    cache.close()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("at", [0, 16383, 16384, 99_999])
@pytest.mark.parametrize("damage", ["flipped", "cut"])
def test_what_the_disk_has_changed_in_the_cache_is_not_read(tmp_path, at, damage):
    plain = random.Random(4).randbytes(100_000)
    for read in (lambda ring: ring.get(b"name"), lambda ring: ring.part(b"name", at, at + 1)):
        with (tmp_path / "ring").open("w+b", buffering=0) as file:
            ring = CacheRingFile(file, 1 << 20)
            ring.add(b"name", plain)
            assert read(ring) in (plain, plain[at : at + 1])
            if damage == "cut":
                file.truncate(at)
            else:
                os.pwrite(file.fileno(), bytes([plain[at] ^ 1]), at)
            assert read(ring) is None
            assert b"name" not in ring, "it can be fetched again"


@pytest.mark.full
async def test_what_the_disk_has_changed_in_the_cache_is_not_committed(tmp_path, blocks):
    cache = BlockCache(tmp_path, 1 << 20, 0)
    plain = random.Random(5).randbytes(BLOCK_BYTES)
    draft = FileDraft(EncryptedStore(blocks, SEAL, cache))
    other = FileDraft(EncryptedStore(blocks, SEAL))
    draft.write(0, plain)
    draft.begin_at(await draft.store())
    os.pwrite(cache._ring._file.fileno(), b"rotten", 100)
    other.begin_at(await draft.store(200_000))
    cache.close()
    assert await other.read(0, BLOCK_BYTES) == plain[:200_000]
