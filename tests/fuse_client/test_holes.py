"""Files with holes, as the kernel and programs see them."""

import errno
import mmap
import os
import subprocess

import pytest

from tests.support import libc
from tests.support.libc import fallocate
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


MIB = 1 << 20


def test_what_a_mapping_has_put_into_a_hole_is_data(mappable):
    with open(mappable / "f", "wb+", 0) as file:
        file.truncate(8 * MIB)
        with refused(errno.ENXIO):
            os.lseek(file.fileno(), 0, os.SEEK_DATA)
        with mmap.mmap(file.fileno(), 0) as mapping:
            mapping[4 * MIB] = 1
            assert os.fstat(file.fileno()).st_blocks > 0, "or tar takes it all for a hole"
            assert 0 < os.lseek(file.fileno(), 0, os.SEEK_DATA) <= 4 * MIB
            mapping[0] = 1
            assert os.lseek(file.fileno(), 0, os.SEEK_HOLE) > 0


@pytest.mark.parametrize("copy", ["cp f to/f", "tar -cS f | tar -xC to"])
def test_programs_copy_data_and_keep_holes(m, copy):
    (m / "to").mkdir()
    with open(m / "f", "wb") as file:
        file.truncate(8 * MIB)
        os.pwrite(file.fileno(), b"data", 5 * MIB)
    subprocess.run(["sh", "-c", copy], cwd=m, check=True)
    assert (m / "to/f").read_bytes() == bytes(5 * MIB) + b"data".ljust(3 * MIB, b"\0")
    assert (m / "to/f").stat().st_blocks * 512 < MIB


def test_a_descriptor_that_appends_reserves_where_it_says(m):
    with open(m / "f", "ab", 0) as file:
        file.write(b"data")
        fallocate(file.fileno(), 0, 0, MIB)
    assert (m / "f").read_bytes() == b"data".ljust(MIB, b"\0")
    assert (m / "f").stat().st_blocks * 512 >= MIB


def test_space_that_an_empty_file_has_reserved_goes_with_it(mount):
    with open(mount.path / "f", "wb") as file:
        fallocate(file.fileno(), 1, 0, MIB)
    (mount.path / "f").unlink()
    assert mount.unmount() == 0
    assert sum(path.stat().st_blocks for path in mount.contents.rglob("*") if path.is_file()) * 512 < MIB


def test_one_copy_may_be_longer_than_32_bits_can_count(m):
    """From libfuse 3.18 on, the kernel asks for all of it at once."""
    with open(m / "image", "w+b", 0) as image, open(m / "copy", "wb", 0) as copy:
        image.write(b"start")
        image.truncate(5 << 30)
        done = image.seek(0)
        while count := libc.copy_file_range(image.fileno(), copy.fileno(), 1 << 40):
            done += count
    assert done == (m / "copy").stat().st_size == 5 << 30
