"""The format of a content file, and what it does when the disk or another program interferes."""

import errno
import os
import shutil
from contextlib import closing

import pytest

from qunfs.client.vfs.content_file import START, Header, set_size
from qunfs.client.vfs.content_store import ContentStore
from qunfs.objects.codes import FILE_BYTES_MAX
from tests.support.content_files import bytes_in, content_file, header_in, plant
from tests.support.syscalls import refused

OBJ = 0x10AB
HEADER = Header(base=0x400007, version=0x800009, size=6, tail=0x01020304, is_dirty=True)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


@pytest.fixture
def path(store):
    return plant(store, OBJ, b"before", HEADER)


@pytest.fixture
def contents(store, path):
    with store.opened(OBJ) as opened:
        yield opened


def test_the_format(path, tmp_path):
    fields = "00000000000010ab 0000000000400007 0000000000800009 0000000000000006 01020304 01 95a21a28"
    assert path == tmp_path / "data/ab/00000000000010ab.q"
    assert path.read_bytes() == (b"qunfs 2\n" + bytes.fromhex(fields)).ljust(4096, b"\0") + b"before"


def test_a_header_with_any_damaged_byte_is_none(path):
    whole = path.read_bytes()
    for place in range(49):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :])
        assert header_in(path) is None
    path.write_bytes(whole)
    assert header_in(path) == HEADER


def test_the_header_of_another_object_is_none(store, path):
    assert header_in(path.rename(content_file(store.folder, OBJ + 0x100))) is None


def overwrite(path):
    with path.open("r+b") as file:
        file.write(b"an older copy")


def unpack(path):
    shutil.copy(path, path.with_suffix(".new")).replace(path)


def unpack_beside_a_hard_link(path):
    os.link(path, path.with_suffix(".backup"))
    unpack(path)


@pytest.mark.parametrize("replace", [overwrite, unpack, unpack_beside_a_hard_link, os.unlink])
def test_a_replaced_file_gets_no_header(contents, path, replace):
    replace(path)
    with refused(errno.EIO):
        contents.put(Header(version=0xC00009))
    assert contents.header == HEADER


@pytest.mark.parametrize("spoil", [overwrite, lambda path: os.truncate(path, START + 2)])
def test_a_file_that_is_being_overwritten_is_not_read(contents, path, spoil):
    assert contents.read(1, 99, 6) == b"efore"
    spoil(path)
    with refused(errno.EIO):
        contents.read(1, 99, 6)


def test_a_short_read_is_not_the_end(contents, monkeypatch):
    def in_pieces(fd, size, offset, pread=os.pread):
        if offset == bad:
            raise OSError(errno.EIO, "bad sector")
        return pread(fd, size if offset < START else min(size, 2), offset)

    monkeypatch.setattr(os, "pread", in_pieces)
    bad = None
    assert (contents.read(0, 5), contents.read(0, 99)) == (b"befor", b"before")
    bad = START + 4
    with refused(errno.EIO):
        contents.read(0, 99)


def test_a_quota_that_ends_in_the_middle_of_a_write_leaves_the_size_alone(contents, path, monkeypatch):
    def limited(fd, data, offset, pwrite=os.pwrite):
        if offset >= START + 8:
            raise OSError(errno.EDQUOT, "over quota")
        return pwrite(fd, data[: START + 8 - offset], offset)

    monkeypatch.setattr(os, "pwrite", limited)
    for offset in (6, 7):
        with refused(errno.EDQUOT):
            contents.write(offset, b"and more", 6)
        assert bytes_in(path) == b"before"


def test_the_largest_sizes_leave_no_room_for_the_header(contents):
    with refused(errno.EFBIG):
        set_size(contents.fd, FILE_BYTES_MAX)
    with refused(errno.EFBIG):
        contents.write(FILE_BYTES_MAX - 1, b"x", 6)


def test_the_witness_stays_until_the_zeros_are_cut_off(contents, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "interrupted")

    contents.witness(6, 6, b"lost")
    contents.write(6, bytes(4), 6)
    monkeypatch.setattr(os, "ftruncate", fail)
    with refused(errno.EIO):
        set_size(contents.fd, 6)
    assert contents.surviving_size() == 6
