"""Replica methods with which fsck checks and repairs the namespace.  Only the superuser may call them.

They repair states that no other method produces, so they recheck every condition that is visible in their own objects.
Other conditions are guarded by the object's ctime, which advances whenever its names change: the methods answer RETRY
if the object has changed since the caller read it.
"""

from typing import Any, Final

from qunfs.objects.argument_types import NO_ARGUMENT, Nothing, fields, shape_of
from qunfs.objects.codes import COOKIE_MAX, LINK_MAX, ftype3, nfsstat3
from qunfs.objects.directory import Directory, parse_name
from qunfs.objects.ids import ROOT, TOPOLOGY, is_directory, is_valid
from qunfs.objects.invocation import Invocation, Refusal, query, update
from qunfs.objects.permissions import is_superuser
from qunfs.objects.state import (
    ATTRIBUTES_ROW,
    COOKIE_ROWS,
    DIRECTORY_LINKS,
    DIRECTORY_ROW,
    ENTRY_ROWS,
    FIRST_COOKIE,
    TARGET_ROW,
    Entry,
    cookie_key,
    cookie_of,
    entry_key,
    pack_entry,
    unpack_entry,
    unpack_header,
)
from qunfs.objects.topology import bump
from qunfs.objects.unlinked_files import last_of
from qunfs.protocol.model.methods import FIRST_ROW, TYPE_KEY, ObjectView
from qunfs.protocol.model.removal import make_final, removed_at

MENDS_MAX: Final = 4096
"""Maximum number of entries and cookies that one ``fsck.index`` call repairs, to keep the new version small."""

LOST_AND_FOUND: Final = b"lost+found"
ASIDE: Final = b".moved-during-snapshot"
"""Names of the directories into which fsck and dumps link unreachable objects.  These may belong to any volume."""

_ROWS_BYTES_MAX: Final = 512 * 1024
"""Approximate size limit of one ``fsck.rows`` page: half of Limits.answer_bytes_max."""
_AFTER_ENTRY_ROWS: Final = bytes((ENTRY_ROWS[0] + 1,))
_AFTER_COOKIE_ROWS: Final = bytes((COOKIE_ROWS[0] + 1,))
_DIRECTORY: Final = int(ftype3.NF3DIR)
_NAME: Final = fields(int, bytes)


def lost_name(obj: int) -> bytes:
    """Return the name that an orphaned object gets in ``/lost+found``."""
    return b"#%016x" % obj


def _require_superuser(call: Invocation) -> None:
    if not is_superuser(call.credentials):
        raise Refusal(nfsstat3.NFS3ERR_PERM)


@query("fsck.rows", fields(bytes, int))
def rows(call: Invocation) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Return one page of a directory's raw rows, and whether more follow.  The argument is (last key, maximum bytes).

    The page has the attribute, header, entry and cookie rows after that key: at least one row, if any is left.  Other
    methods treat a directory without an attribute row as absent.  This one does not, because its children would then
    look orphaned.
    """
    after, bytes_max = call.argument
    _require_superuser(call)
    view = call.views[call.only]
    if view.get(ATTRIBUTES_ROW) is not None or not any(True for _ in view.scan(ATTRIBUTES_ROW, TARGET_ROW)):
        call.node(call.only)  # This adds the attributes to the answer, or refuses with STALE.
    bytes_left = min(bytes_max, _ROWS_BYTES_MAX)
    start = after + b"\0" if after >= ATTRIBUTES_ROW else ATTRIBUTES_ROW
    page: list[tuple[bytes, bytes]] = []
    if start >= TARGET_ROW:
        return page, False
    for key, value in view.scan(start, TARGET_ROW):
        if page and bytes_left <= 0:
            return page, True
        bytes_left -= len(key) + len(value)
        page.append((key, value))
    return page, False


@query("fsck.names", fields(int, tuple))
def names(call: Invocation) -> tuple[list[tuple[int, int, int] | None], bool, int | None]:
    """Read an object and several of its directory entries atomically.  The argument is (id, ((directory, name), ...)).

    Return the entry (id, type, cookie) or None for each name, whether the object exists, and its parent if it is a
    directory.  The answer also carries the object's attributes.
    """
    obj, wanted = call.argument
    _require_superuser(call)
    pairs: tuple[Any, ...] = wanted
    for pair in pairs:
        if shape_of(pair) not in _NAME:
            raise TypeError("not a name in a directory")
    call.expect(obj, obj, *[where for where, _ in pairs])
    entries: list[tuple[int, int, int] | None] = []
    for where, name in pairs:
        row = call.views[where].get(entry_key(parse_name(name)))
        entry = None if row is None else unpack_entry(row)
        entries.append(None if entry is None else (entry.obj, entry.type, entry.cookie))
    view = call.views[obj]
    if view.get(ATTRIBUTES_ROW) is None:
        return entries, False, None
    call.node(obj)
    header = view.get(DIRECTORY_ROW)
    return entries, True, None if header is None else unpack_header(header).parent


def _require_entry(call: Invocation, where: int, name: bytes, obj: int) -> tuple[Directory, Entry]:
    """Return the directory ``where`` and its entry ``name``.  Refuse with RETRY unless the entry refers to ``obj``."""
    directory = Directory(call.node(where))
    entry = directory.find(parse_name(name))
    if entry is None or entry.obj != obj:
        raise Refusal(nfsstat3.RETRY)
    return directory, entry


@update("fsck.unbind", fields(int, bytes, int, int, bytes), any_id=True)
def unbind(call: Invocation) -> None:
    """Remove an entry that refers to a missing object, or that is a directory's second name.

    The argument is (directory, name, id, directory of the name to keep, name to keep).  The last two are 0 and empty if
    no name is kept.  An update may not include a removed object, so if the caller leaves the object out, the method
    trusts that it is missing.
    """
    where, name, obj, keep_dir, keep_name = call.argument
    _require_superuser(call)
    includes_object = is_valid(obj) and (obj in call.views or keep_dir != 0)
    others = [keep_dir] if keep_dir else []
    call.expect(where, obj if includes_object else where, *others)
    directory, entry = _require_entry(call, where, name, obj)
    if keep_dir:
        _require_entry(call, keep_dir, keep_name, obj)
        if (where, name) == (keep_dir, keep_name) or Directory(call.node(obj)).header.parent != keep_dir:
            raise Refusal(nfsstat3.RETRY)
    elif includes_object and call.views[obj].get(ATTRIBUTES_ROW) is not None:
        raise Refusal(nfsstat3.RETRY)
    directory.drop(name, entry)
    directory.node.modify(call.now)


@update("fsck.retype", fields(int, bytes, int))
def retype(call: Invocation) -> None:
    """Correct the file type in a directory entry to match its object.  The argument is (directory, name, id)."""
    where, name, obj = call.argument
    _require_superuser(call)
    call.expect(where, obj)
    directory, entry = _require_entry(call, where, name, obj)
    kind = call.node(obj).attributes.type
    if kind == entry.type:
        raise Refusal(nfsstat3.RETRY)
    directory.rebind(name, entry, obj, kind)
    directory.node.modify(call.now)


@update("fsck.reparent", fields(int, bytes, int, int, int))
def reparent(call: Invocation) -> None:
    """Correct the parent pointer (``..``) of a directory.

    The argument is (true parent, name, id, recorded parent, topology generation).  The topology generation is the
    cluster-wide count of directory moves.
    """
    where, name, obj, recorded_parent, generation = call.argument
    _require_superuser(call)
    call.expect(where, obj, TOPOLOGY)
    _require_entry(call, where, name, obj)
    directory = Directory(call.node(obj))
    if directory.header.parent != recorded_parent or recorded_parent == where or obj in (ROOT, where):
        raise Refusal(nfsstat3.RETRY)
    bump(call, generation)
    directory.move_to(where)
    directory.node.touch(call.now)


@update("fsck.relink", fields(int, int))
def relink(call: Invocation) -> None:
    """Correct a file's link count.  The argument is (expected ctime, number of names)."""
    ctime, links = call.argument
    _require_superuser(call)
    node = call.node(call.only)
    if node.attributes.is_directory or not 0 < links <= LINK_MAX:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if node.attributes.ctime != ctime or node.attributes.nlink == links:
        raise Refusal(nfsstat3.RETRY)
    node.attributes.nlink = links
    node.touch(call.now)


@update("fsck.attach", fields(int, int, int, (Nothing, int)))
def attach(call: Invocation) -> bytes:
    """Link an orphaned object into a directory just below the root, and return its new name.

    The argument is (directory, id, expected ctime, topology generation).  The generation, the cluster-wide count of
    directory moves, is None unless the orphan is a directory, whose parent changes.  The orphan stays in its volume.
    """
    where, obj, ctime, generation = call.argument
    _require_superuser(call)
    if is_directory(obj) != (generation is not None) or obj in (ROOT, where):
        raise ValueError("the topology generation belongs to directories that get another parent")
    if is_directory(obj):
        call.expect(where, obj, TOPOLOGY)
    else:
        call.expect(where, obj)
    directory = Directory(call.node(where))
    node = call.node(obj)
    if directory.header.parent != ROOT or directory.attributes.volume:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    if node.attributes.ctime != ctime:
        raise Refusal(nfsstat3.RETRY)
    name = lost_name(obj)
    if directory.find(name) is not None:
        raise Refusal(nfsstat3.NFS3ERR_EXIST)
    if generation is None:
        node.attributes.nlink = 1
    else:
        bump(call, generation)
        Directory(node).move_to(where)
    directory.enter(name, obj, node.attributes.type)
    directory.node.modify(call.now)
    node.touch(call.now)
    return name


@update("fsck.index", NO_ARGUMENT)
def index(call: Invocation) -> bool:
    """Rebuild a directory's cookie rows, counters and link count from its entries.  Return whether all is repaired.

    An entry keeps its cookie if possible, and otherwise gets a new one, as if it had just been created.  This method
    reads the whole directory, which is acceptable because it is rarely needed.
    """
    _require_superuser(call)
    directory = Directory(call.node(call.only))
    view = directory.node.view
    header = directory.header
    names_by_cookie = {cookie_of(key): name for key, name in view.scan(COOKIE_ROWS, _AFTER_COOKIE_ROWS)}
    header.next_cookie = max([header.next_cookie, FIRST_COOKIE])
    repairs = 0
    entries = 0
    subdirectories = 0
    without_cookie = []
    for key, row in view.scan(ENTRY_ROWS, _AFTER_ENTRY_ROWS):
        name = key[len(ENTRY_ROWS) :]
        entry = unpack_entry(row)
        entries += 1
        subdirectories += int(entry.type == _DIRECTORY)
        if names_by_cookie.get(entry.cookie) == name and FIRST_COOKIE <= entry.cookie < COOKIE_MAX:
            del names_by_cookie[entry.cookie]
            header.next_cookie = max([header.next_cookie, entry.cookie + 1])
        else:
            without_cookie.append((name, entry))
    # The cookies that are left belong to no entry.
    for cookie in list(names_by_cookie)[:MENDS_MAX]:
        view.delete(cookie_key(cookie))
        repairs += 1
    for name, entry in without_cookie[: MENDS_MAX - repairs]:
        _give_cookie(directory, view, name, entry)
        repairs += 1
    is_complete = repairs == len(without_cookie) + len(names_by_cookie)
    directory.attributes.nlink = DIRECTORY_LINKS + subdirectories
    header.entries = entries
    directory.write_header()
    directory.node.modify(call.now)
    return is_complete


def _give_cookie(directory: Directory, view: ObjectView, name: bytes, entry: Entry) -> None:
    """Write the cookie row of an entry that lacks one.  Assign a new cookie if the old one is invalid or in use."""
    header = directory.header
    cookie = entry.cookie
    free = FIRST_COOKIE <= cookie < header.next_cookie and view.get(cookie_key(cookie)) is None
    if not free:
        cookie = header.next_cookie
        if cookie >= COOKIE_MAX:
            raise Refusal(nfsstat3.NFS3ERR_NOSPC)
        header.next_cookie = cookie + 1
        view.put(entry_key(name), pack_entry(entry.obj, entry.type, cookie))
    view.put(cookie_key(cookie), name)


@update("fsck.refresh", NO_ARGUMENT)
def refresh(call: Invocation) -> None:
    """Create a new version of an object with unchanged state, for replicas that lack its current version."""
    _require_superuser(call)
    view = call.views[call.only]
    if view.get(TYPE_KEY) is None or removed_at(view) is not None:
        raise Refusal(nfsstat3.NFS3ERR_STALE)


@query("fsck.may_end")
def may_end(call: Invocation) -> bool:
    """Return whether the object was removed without being marked as final (closed to all updates)."""
    _require_superuser(call)
    obj = call.only
    view = call.views[obj]
    if obj == ROOT or not is_valid(obj) or view.get(TYPE_KEY) is None or removed_at(view) is not None:
        return False
    # An object that still has any ordinary row has not been removed.
    for _ in view.scan(FIRST_ROW):
        return False
    return not last_of(view)[0]  # An unlinked file that is still locked becomes final with its last unlock.


@update("fsck.end", NO_ARGUMENT)
def end(call: Invocation) -> None:
    """Mark a removed object as final if it lacks that mark. Refuse with RETRY for any other object."""
    if not may_end(call):
        raise Refusal(nfsstat3.RETRY)
    make_final(call.views[call.only], call.now)
