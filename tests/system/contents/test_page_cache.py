"""The kernel's pages on real mounts with default options: valid ones stay, and no others are read."""

import ctypes
import errno
import fcntl
import mmap
import os
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from qunfs.client.vfs.range_operations import FallocateMode
from qunfs.cluster.config_updates import set_quota
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.fuse_client.last_pages import MAY_WIPE, wipes
from qunfs.host import mounts
from tests.support.file_io import ALL, READERS
from tests.support.programs import eventually
from tests.support.replicated_cluster import opened, running
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


PAGE = mmap.PAGESIZE
PAGES = 64
OLD = b"o" * (PAGES * PAGE - 100)
LIBC = ctypes.CDLL(None, use_errno=True)


@pytest.fixture(scope="module")
def machines():
    with running(0) as made:
        yield made


@pytest.fixture(scope="module")
def tops(machines):
    return machines.mount(0), machines.mount(1)


@pytest.fixture
def paths(tops):
    """One file on both mounts.  The second has written it."""
    here, there = (top / name for name in [os.urandom(8).hex()] for top in tops)
    there.write_bytes(OLD)
    return here, there


@pytest.fixture(scope="module")
def patient(machines):
    """A mount whose pages do not expire on a slow machine."""
    return machines.mount(2, "attr_timeout=3600")


def read(fd):
    """Read without reaching the end, for which the kernel would ask for attributes."""
    return os.pread(fd, len(OLD), 0)


def cached_pages(fd):
    with mmap.mmap(fd, len(OLD), access=mmap.ACCESS_COPY) as mapped:
        resident = ctypes.create_string_buffer(PAGES)
        assert not LIBC.mincore(ctypes.byref(ctypes.c_char.from_buffer(mapped)), ctypes.c_size_t(len(OLD)), resident)
        return sum(byte & 1 for byte in resident.raw)


def write(path, data, flags=os.O_WRONLY, offset=0):
    with opened(path, flags) as fd:
        os.pwrite(fd, data, offset)


def fallocate(fd, mode, length):
    assert not LIBC.fallocate(fd, mode, ctypes.c_int64(0), ctypes.c_int64(length))


@pytest.mark.parametrize("flags", [os.O_WRONLY, os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_APPEND])
def test_own_writes_and_other_opens_keep_the_pages(patient, paths, flags):
    here = patient / paths[0].name
    with opened(here, os.O_RDONLY) as fd:
        assert read(fd) == OLD
        write(here, b"new", flags)
        assert cached_pages(fd) >= PAGES - 1
        assert os.pread(fd, 1 << 20, 0) == (OLD + b"new" if flags & os.O_APPEND else b"new" + OLD[3:])


def test_a_reader_that_stays_open_sees_an_overwrite(paths):
    with opened(paths[0], os.O_RDONLY) as fd:
        for new in (b"one", b"two"):
            read(fd)
            write(paths[1], new)
            eventually(lambda new=new: read(fd) == new + OLD[3:])


@pytest.mark.parametrize("flags", [0, os.O_DIRECT])
def test_a_reader_that_stays_open_gets_no_zeros_after_a_truncation(paths, flags):
    with opened(paths[0], os.O_RDONLY | flags) as fd:
        read(fd)
        write(paths[1], b"n")
        time.sleep(1.5)  # The pages are dropped and the polls end, so the next READ itself finds the truncation.
        os.fstat(fd)
        os.truncate(paths[1], 100)
        time.sleep(1.5)
        assert read(fd) == b"n" + OLD[1:100]


@pytest.mark.parametrize("by_name", [False, True])
def test_a_read_is_no_older_than_the_stat_before_it(patient, paths, by_name):
    here = patient / paths[0].name
    with opened(here, os.O_RDONLY) as fd:
        read(fd)
        write(paths[1], b"new")
        here.chmod(0o600)  # The reply brings the new attributes.
        assert os.stat(here if by_name else fd).st_mtime_ns == paths[1].stat().st_mtime_ns
        assert read(fd) == b"new" + OLD[3:]


@pytest.mark.parametrize("size", [10, 200, 3 * PAGE])
def test_an_append_through_the_pages_is_read_at_its_final_place(paths, size):
    with opened(paths[0], os.O_RDWR | os.O_APPEND) as fd:
        read(fd)
        write(paths[1], b"b" * size, os.O_WRONLY | os.O_APPEND)
        os.write(fd, b"a" * size)
        assert os.pread(fd, size, len(OLD)) == b"b" * size


def notifier_of(top):
    """Return the directory in /proc of a mount's notifier process."""
    (daemon,) = mounts.daemons_of(top)
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_child = f"\nPPid:\t{daemon}\n" in (process / "status").read_text()
            if is_child and b"fuse-notifier" in (process / "cmdline").read_bytes():
                return process
    raise AssertionError("the mount has no notifier")


def notifier_writes(top):
    """Return the number of write calls of a mount's notifier process, which makes two per notification."""
    return int((notifier_of(top) / "io").read_text().partition("syscw:")[2].split()[0])


@pytest.mark.parametrize("mode", ["ab", "rb+"])
@pytest.mark.parametrize("size", [100, PAGE, 3 * PAGE + 1])
def test_writes_at_the_end_need_no_notifications(patient, paths, mode, size):
    if mode == "rb+" and size % PAGE and MAY_WIPE and wipes():
        pytest.skip("on this kernel, a write must drop a last page that has been read")
    pieces = []

    def needs_few_notifications():
        before = notifier_writes(patient)
        for number in range(100):
            pieces.append(piece := os.urandom(size))
            file.write(piece)
            if file.readable() and not number % 10:
                assert os.pread(file.fileno(), size, file.tell() - size) == piece
        return notifier_writes(patient) - before < 10

    with open(patient / paths[0].name, mode, 0) as file:
        file.seek(0, os.SEEK_END)
        file.write(padding := bytes(-len(OLD) % PAGE))  # The kernel would split whole pages that are not aligned.
        if not needs_few_notifications():
            assert mode == "rb+"
            assert size % PAGE
            eventually(needs_few_notifications)  # The mount drops the last page until it has tried out the kernel.
    assert paths[1].read_bytes() == OLD + padding + b"".join(pieces)


@pytest.mark.parametrize(("size", "each"), [(100, 0), (PAGE, 1), (3 * PAGE + 1, 1)])
def test_an_append_through_the_pages_costs_at_most_one_notification(patient, paths, size, each):
    pieces = [os.urandom(size) for _ in range(100)]
    with open(patient / paths[0].name, "ab+", 0) as file:
        file.write(padding := bytes(-len(OLD) % PAGE))
        before = notifier_writes(patient)
        for piece in pieces:
            file.write(piece)
        assert (notifier_writes(patient) - before) // 2 in range(100 * each - 1, 100 * each + 10)
    assert paths[1].read_bytes() == OLD + padding + b"".join(pieces)


@pytest.mark.parametrize("size", [10, PAGE + 1000, 3 * PAGE + 1])
def test_a_series_of_unread_appends_leaves_no_page_at_a_wrong_offset(patient, paths, size):
    here = patient / paths[0].name
    pieces = [os.urandom(size) for _ in range(7)]
    with opened(here, os.O_RDWR | os.O_APPEND) as log, opened(here) as reader:
        write(paths[1], theirs := os.urandom(8 * size), os.O_WRONLY | os.O_APPEND)
        for piece in pieces:
            os.write(log, piece)
        start = len(OLD) + 7 * size - 5
        assert os.pread(reader, 5, start) == (OLD + theirs)[start : start + 5]
        is_right = os.pread(reader, 7 * size, len(OLD)) == theirs[: 7 * size]
        assert is_right


@pytest.mark.parametrize("size", [10, PAGE, 3 * PAGE + 1])
@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("is_own", [False, True])
def test_readers_see_the_appends_of_two_mounts_in_their_final_order(patient, paths, size, reader, is_own):
    here = patient / paths[0].name
    whole = OLD
    with opened(here, os.O_RDWR | os.O_APPEND) as log, opened(os.devnull if is_own else here) as other:
        fd = log if is_own else other
        for theirs in (b"", b"b" * size, b"", b"c" * size):
            write(paths[1], theirs, os.O_WRONLY | os.O_APPEND)
            os.write(log, ours := os.urandom(size))
            assert os.pread(fd, size, len(whole)) == (theirs or ours)
            whole += theirs + ours
            assert os.fstat(fd).st_size == len(whole)
            os.lseek(fd, 0, os.SEEK_SET)
            is_right = reader(fd, len(whole)) == whole
            assert is_right


def test_a_lasting_mapping_of_an_appender_agrees_with_its_reads_and_writes(paths):
    with opened(paths[0], os.O_RDWR | os.O_APPEND) as fd, mmap.mmap(fd, 0) as mapped:
        end = ctypes.addressof(ctypes.c_char.from_buffer(mapped)) + len(OLD)
        mapped[-3:] = b"end"
        assert os.pread(fd, ALL, len(OLD) - 3) == b"end"
        mapped.flush()
        write(paths[1], b"theirs", os.O_WRONLY | os.O_APPEND)
        os.write(fd, b"ours")
        assert ctypes.string_at(end - 3, 13) == b"endtheirsours"
    assert paths[1].read_bytes() == OLD[:-3] + b"endtheirsours"


@pytest.mark.parametrize("options", ["", "attr_timeout=0.05"])
def test_an_appender_reads_what_another_mount_has_changed(machines, paths, options):
    with machines.mounted(3, options) as top, opened(top / paths[0].name, os.O_RDWR | os.O_APPEND) as fd:
        for new in (b"x" * 2 * len(OLD), b"short"):
            read(fd)
            paths[1].write_bytes(new)
            eventually(lambda new=new: os.pread(fd, ALL, 0) == new)


def test_an_append_after_a_punch_overwrites_nothing(paths):
    with opened(paths[0], os.O_WRONLY | os.O_APPEND) as fd:
        write(paths[1], b"b" * 10_000, os.O_WRONLY | os.O_APPEND)
        fallocate(fd, FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE, len(OLD) + 1000)
        os.write(fd, b"a" * 5000)
    assert paths[1].read_bytes() == bytes(len(OLD) + 1000) + b"b" * 9000 + b"a" * 5000


def test_a_sync_of_the_directory_covers_mappings(paths):
    with opened(paths[0]) as fd, mmap.mmap(fd, 0) as mapped, opened(paths[0].parent, os.O_RDONLY) as directory:
        mapped[:3] = b"new"
        os.fsync(directory)
        assert paths[1].read_bytes() == b"new" + OLD[3:]


@pytest.mark.parametrize("options", ["ro", "attr_timeout=0"])
def test_open_files_and_mappings_show_a_change_that_keeps_size_and_mtime(machines, paths, options):
    def overwrite(data):
        write(paths[1], data)
        os.utime(paths[1], (1, 1))

    overwrite(b"one")
    with (
        machines.mounted(3, options) as top,
        opened(top / paths[0].name, os.O_RDONLY) as fd,
        mmap.mmap(fd, 0, prot=mmap.PROT_READ) as mapped,
    ):
        assert mapped[:3] == b"one"
        overwrite(b"two")
        eventually(lambda: mapped[:3] == b"two")
        overwrite(b"new")
        eventually(lambda: read(fd)[:3] == b"new")


def test_writes_and_touches_get_times_in_their_order(machines):
    with machines.mounted(3, "writeback") as top:
        (top / "job").mkdir()
        (stamp := top / "job/stamp").touch()
        with opened(top / "job/source", os.O_CREAT | os.O_WRONLY) as fd:
            times = []
            for turn in range(200):
                os.write(fd, b"x")
                if turn % 2:
                    os.ftruncate(fd, 2 * turn + 9)
                os.utime(stamp)
                times += [os.fstat(fd).st_mtime_ns, stamp.stat().st_mtime_ns]
    assert times == sorted(times)


def test_writing_to_a_log_whose_removal_is_known_fails(paths):
    fd = os.open(paths[0], os.O_WRONLY | os.O_APPEND)
    paths[1].unlink()
    eventually(lambda: os.fstat(fd).st_nlink == 0)
    os.write(fd, b"line\n")
    with refused(errno.ESTALE):
        os.close(fd)


# --- writes that fail -------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=["seen", "hidden"])
def full_top(request):
    """A mount whose quota is used up, and another one."""
    with running(0, amend=lambda made: set_quota(made.directory, made.clients[0].name, 1 << 18)) as machines:
        other = machines.mount(1)
        with pytest.MonkeyPatch.context() as hiding:
            hiding.setenv(HIDE_CALLERS, "1" if request.param == "hidden" else "")
            top = machines.mount(0)
        for size in (1 << 16, PAGE):
            with refused(errno.EDQUOT):
                for number in range(100):
                    (top / f"{size}-{number}").write_bytes(os.urandom(size))
        yield top, other


@pytest.fixture
def full(full_top):
    here, there = (top / name for name in [os.urandom(8).hex()] for top in full_top)
    there.write_bytes(OLD)
    return here, there


@pytest.mark.parametrize("is_cached", [True, False])
@pytest.mark.parametrize(("offset", "size"), [(0, 4 * PAGE), (10, 20), (0, PAGE + 10), (len(OLD) - 5, 50)])
def test_the_bytes_of_a_refused_write_are_never_read(full, offset, size, is_cached):
    with opened(full[0]) as fd:
        if is_cached:
            read(fd)
        with refused(errno.EDQUOT):
            os.pwrite(fd, b"N" * size, offset)
        assert read(fd) == OLD
    assert full[0].read_bytes() == full[1].read_bytes() == OLD


def test_refused_pages_of_a_mapping_are_dropped(full):
    with opened(full[0]) as fd, mmap.mmap(fd, 0) as mapped:
        for _ in range(10):
            mapped[:3] = b"new"
            with refused(errno.EDQUOT):
                mapped.flush()
            assert read(fd) == OLD
    assert full[0].read_bytes() == OLD


@pytest.mark.parametrize("is_set_later", [False, True])
def test_a_refused_direct_write_cuts_nothing_off(full, is_set_later):
    with opened(full[0], os.O_WRONLY | (0 if is_set_later else os.O_DIRECT)) as fd:
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT)
        write(full[1], b"more", offset=len(OLD))
        with refused(errno.EDQUOT):
            os.pwrite(fd, b"N" * PAGE, 2 * PAGES * PAGE)
        assert full[1].read_bytes() == OLD + b"more"
        os.ftruncate(fd, len(OLD))
        assert full[1].read_bytes() == OLD


@pytest.mark.parametrize("size", [0, len(OLD)])
def test_a_program_can_truncate_after_its_refused_append(full, size):
    with opened(full[0], os.O_WRONLY | os.O_APPEND) as fd:
        with refused(errno.EDQUOT):
            os.write(fd, b"N" * PAGE)
        os.ftruncate(fd, size)
    assert full[1].read_bytes() == OLD[:size]


def test_a_direct_write_from_a_bad_address_cuts_nothing_off(paths):
    """No WRITE reaches the mount, so only /proc tells what the truncation is."""
    with opened(paths[0], os.O_WRONLY | os.O_DIRECT) as fd:
        write(paths[1], b"more", offset=len(OLD))
        write_from_bad_address(fd)
    assert paths[1].read_bytes() == OLD + b"more"


def write_from_bad_address(fd):
    assert LIBC.pwrite(fd, None, ctypes.c_size_t(PAGE), ctypes.c_int64(2 * PAGES * PAGE)) == -1


def truncate_in_two_attempts(fd, size):
    try:
        os.ftruncate(fd, size)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        os.ftruncate(fd, size)


def test_a_bad_address_after_a_refused_write_cuts_nothing_off(full):
    with opened(full[0], os.O_WRONLY | os.O_DIRECT) as fd:
        write(full[1], b"more", offset=len(OLD))
        with refused(errno.EDQUOT):
            os.pwrite(fd, b"N" * PAGE, 2 * PAGES * PAGE)
        write_from_bad_address(fd)
    assert full[1].read_bytes() == OLD + b"more"


@pytest.mark.parametrize("old", [b"", OLD], ids=["empty", "filled"])
def test_bad_addresses_cut_nothing_off_if_fcntl_has_set_o_direct(full, old):
    full[1].write_bytes(old)
    with opened(full[0], os.O_WRONLY) as fd:
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT)
        for turn in range(2):
            write(full[1], b"more", offset=len(old) + 4 * turn)
            write_from_bad_address(fd)
            write_from_bad_address(fd)
    assert full[1].read_bytes() == old + b"moremore"


def test_a_dirty_mapping_does_not_block_the_refusal_of_a_rollback(full):
    with opened(full[0], os.O_RDWR | os.O_DIRECT) as fd, mmap.mmap(fd, 0) as mapped:
        write(full[1], b"more", offset=len(OLD))
        mapped[:3] = OLD[:3]
        write_from_bad_address(fd)
        with suppress(OSError):  # The quota refuses the page.
            mapped.flush()
    assert full[1].read_bytes() == OLD + b"more"


@pytest.mark.parametrize("change", [4, -4])
def test_truncating_a_direct_descriptor_to_its_outdated_size_fails_at_most_once(full, change):
    with opened(full[0], os.O_WRONLY | os.O_DIRECT) as fd:
        os.truncate(full[1], len(OLD) + change)
        truncate_in_two_attempts(fd, len(OLD))
    assert len(full[1].read_bytes()) == len(OLD)


def test_a_bad_address_does_not_regrow_a_shortened_file(full):
    with opened(full[0], os.O_WRONLY | os.O_DIRECT) as fd:
        os.truncate(full[1], 4)
        write_from_bad_address(fd)
    assert full[1].read_bytes() == OLD[:4]


@pytest.mark.parametrize("flags", [os.O_WRONLY, os.O_RDWR])
@pytest.mark.parametrize(("old", "new"), [(0, PAGE), (PAGE, 0), (PAGE, PAGE)])
def test_a_new_descriptor_truncates_to_the_size_that_was_cached_before(full, flags, old, new):
    os.truncate(full[1], old)
    assert full[0].stat().st_size == old
    os.truncate(full[1], new)
    before = full[1].stat().st_mtime_ns
    eventually(lambda: time.time_ns() > before + 20_000_000)  # Changes within one clock tick may share an mtime.
    with opened(full[0], flags) as fd:
        os.ftruncate(fd, old)
        assert os.fstat(fd).st_mtime_ns > before
    assert len(full[1].read_bytes()) == old


@pytest.mark.parametrize("looks_first", [False, True])
def test_a_write_can_be_read_back_after_another_mount_has_emptied_the_file(paths, looks_first):
    """The write leaves a partial page, whose READ the kernel does not repeat."""
    with opened(paths[0], os.O_RDWR) as fd:
        assert read(fd) == OLD
        paths[1].write_bytes(b"")
        fcntl.flock(fd, fcntl.LOCK_EX)
        if looks_first:
            assert os.fstat(fd).st_size == 0
        os.pwrite(fd, b"x", 0)
        assert os.pread(fd, 1, 0) == b"x"


def test_a_write_hides_no_truncation_by_another_mount(tops):
    """The mount polls no file without cached pages, so the call after the write is the first to find the new size."""
    checks = [
        (os.O_RDWR, lambda fd: os.pread(fd, 50, PAGE), b"y" + b"O" * 9),
        (os.O_RDWR, lambda fd: os.pread(fd, 5 * PAGE, 0), b"O" * PAGE + b"y" + b"O" * 9),
        (os.O_RDWR, lambda fd: os.pread(fd, 50, 3 * PAGE), b""),
        (os.O_RDWR, lambda fd: os.lseek(fd, 0, os.SEEK_END), PAGE + 10),
        (os.O_WRONLY | os.O_APPEND, lambda fd: os.fstat(fd).st_size, PAGE + 11),
    ] * 3
    names = [os.urandom(8).hex() for _ in checks]
    with ExitStack() as stack:
        fds = []
        for name, (flags, _, _) in zip(names, checks, strict=True):
            (tops[1] / name).write_bytes(OLD)
            fds.append(stack.enter_context(opened(tops[0] / name, flags)))
            (tops[1] / name).write_bytes(OLD.upper())
        time.sleep(2)  # The poll finds the change, drops the pages and ends.
        for name in names:
            os.truncate(tops[1] / name, PAGE + 10)
        time.sleep(1.2)  # The attributes expire.
        for fd, (_, look, expected) in zip(fds, checks, strict=True):
            os.pwrite(fd, b"y", PAGE)
            assert look(fd) == expected
