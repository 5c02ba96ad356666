"""Encode and parse the JSON lines of a dump.

Names, symlink targets and extended attributes are bytes, and are written in base64 unless they are valid UTF-8.  Ids
are written in hex, like the file names in a contents folder.  Ids and times are strings, because many JSON parsers keep
only 53 bits of a number.  ACLs are written in hex, as :mod:`qunfs.objects.acl` stores them.
"""

import json
import re
from base64 import b64decode, b64encode
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from qunfs.objects import acl
from qunfs.objects.codes import COOKIE_MAX, STORE_BYTES, ftype3
from qunfs.objects.directory import is_dot, parse_name
from qunfs.objects.dump_loading import parse_attributes
from qunfs.objects.ids import is_directory, is_valid
from qunfs.objects.invocation import Refusal
from qunfs.objects.own_object_loading import is_state_row
from qunfs.objects.own_type_ids import is_own
from qunfs.objects.state import DIRECTORY_BYTES, FIRST_COOKIE, Attributes, Extension
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack
from qunfs.registers.limits import LISTED_BOUND_S, NAME_BYTES_MAX, VALUE_BYTES_MAX
from qunfs.registers.variants import Variant, possible_variants

FORMAT: Final = "qunfs dump 1"
EXTENSIONS_SINCE: Final = 14
"""The protocol that the header names if the dump has volumes or ACLs."""

TYPES: Final = {
    "file": ftype3.NF3REG,
    "directory": ftype3.NF3DIR,
    "block": ftype3.NF3BLK,
    "character": ftype3.NF3CHR,
    "symlink": ftype3.NF3LNK,
    "socket": ftype3.NF3SOCK,
    "fifo": ftype3.NF3FIFO,
}
_NAMES: Final = {int(kind): name for name, kind in TYPES.items()}
_DEVICES: Final = (ftype3.NF3BLK, ftype3.NF3CHR)
_SECOND: Final = 1_000_000_000
_ID: Final = re.compile(r"[0-9a-f]{16}")
_TIME: Final = re.compile(r"(-?)([0-9]{1,10})\.([0-9]{9})")
_MODE: Final = re.compile(r"[0-7]{4}")
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")
_FINGERPRINT: Final = re.compile(r"[0-9a-f]{32}")
_ROOT: Final = re.compile(r"[0-9a-f]{66}")
_SNAPSHOT: Final = re.compile(r"[0-9a-f]{12,64}")
_OBJECT_BYTES_MAX: Final = DEFAULT_LIMITS.argument_bytes_max - 256
_ACLS: Final = ("acl", "default_acl")
_REQUIRED: Final = object()
"""The default that marks a field as mandatory."""


class InvalidLine(ValueError):
    """The error for a line that is not valid in a dump."""


class Protection(NamedTuple):
    """The id of the snapshot that keeps a dump's blocks in the old cluster, and its expiry in ISO 8601 and UTC."""

    snapshot: str
    until: str


class Header(NamedTuple):
    """The first line of a dump.  ``dump`` is its UUID, and ``made`` is its creation time, for display only."""

    dump: bytes
    made: str
    key_fingerprint: bytes | None = None
    """Fingerprint of the key for the replicated contents.  None if there are none, and in dumps of earlier releases."""
    protocol: int = 0
    """The protocol that a cluster needs to load the dump, or 0 if any will do."""
    protection: Protection | None = None


class ObjectLine(NamedTuple):
    """The line for some rows of a user-defined object.  A large object has several lines, in the order of the keys."""

    obj: int
    rows: tuple[tuple[bytes, bytes], ...]
    is_last: bool


class RegisterLine(NamedTuple):
    """The line for a register."""

    name: bytes
    variant: Variant
    is_default: bool
    """True if programs got this variant in the old cluster without naming one."""
    is_valid: bool
    """False if the writer's key or rights were gone, so that the value could not be read."""
    value: bytes


class ObjectMetadata(NamedTuple):
    """An object's metadata: attributes, symlink target or root hash of its contents, and extended attributes."""

    attributes: Attributes
    target: bytes = b""
    xattrs: tuple[tuple[bytes, bytes], ...] = ()


class DirectoryLine(NamedTuple):
    """The line for a directory, which the lines of its entries follow.

    Its link count is always 2 here, because the real count follows from the entries.
    """

    obj: int
    parent: int
    next_cookie: int
    item: ObjectMetadata


class EntryLine(NamedTuple):
    """The line for a directory entry.  A non-directory's first entry also carries its metadata in ``item``."""

    where: int
    name: bytes
    cookie: int
    obj: int
    type: int
    item: ObjectMetadata | None


class TrailerLine(NamedTuple):
    """The last line of a dump.  ``sha256`` is the checksum of all preceding bytes."""

    directories: int
    files: int
    names: int
    moment: bool
    """True if the dump shows the whole tree at a single point in time."""
    sha256: str


def as_argument(attributes: Attributes) -> tuple[object, ...]:
    """Convert attributes to the tuple that the replicas' ``load`` methods take."""
    a = attributes
    numbers = (a.type, a.mode, a.nlink, a.uid, a.gid, a.size, *a.rdev)
    optional: list[object] = []
    if any(a.extension):
        optional = [a.holes, *a.extension]
    elif a.holes:
        optional = [a.holes]
    return (*numbers, a.atime, a.mtime, a.ctime, a.store, a.generation, *optional)


Line = Header | ObjectLine | RegisterLine | DirectoryLine | EntryLine | TrailerLine


# ---- to JSON


def pack_line(line: Line) -> bytes:
    """Encode a line as JSON, with a trailing newline."""
    text = json.dumps(_fields(line), ensure_ascii=False, separators=(",", ":"))
    return text.encode() + b"\n"


def _fields(line: Line) -> dict[str, Any]:
    if isinstance(line, EntryLine):
        bound = {
            "in": _id(line.where),
            "name": _text(line.name),
            "id": _id(line.obj),
            "type": _NAMES[line.type],
            "cookie": line.cookie,
        }
        if line.item is None:
            return bound
        return {**bound, "links": line.item.attributes.nlink, **_item(line.item)}
    if isinstance(line, DirectoryLine):
        first = {"directory": _id(line.obj), "parent": _id(line.parent), "next_cookie": line.next_cookie}
        return {**first, **_item(line.item)}
    if isinstance(line, ObjectLine):
        rows = [[_text(key), _text(value)] for key, value in line.rows]
        return {"object": _id(line.obj), "rows": rows, "last": line.is_last}
    if isinstance(line, RegisterLine):
        variant = {"variant": line.variant.name, "f": line.variant.f, "theta": line.variant.theta}
        flags = {"default": line.is_default, "valid": line.is_valid}
        return {"register": _text(line.name), **variant, **flags, "value": _text(line.value)}
    if isinstance(line, Header):
        key = {} if line.key_fingerprint is None else {"key_fingerprint": line.key_fingerprint.hex()}
        needs = {"protocol": line.protocol} if line.protocol else {}
        kept = {} if line.protection is None else line.protection._asdict()
        return {"format": FORMAT, "dump": str(UUID(bytes=line.dump)), "made": line.made, **key, **needs, **kept}
    return {"end": True, **line._asdict()}


def _item(item: ObjectMetadata) -> dict[str, Any]:
    """Return an object's JSON fields, omitting optional fields that are empty."""
    attributes = item.attributes
    found: dict[str, Any] = {"mode": f"{attributes.mode:04o}", "uid": attributes.uid, "gid": attributes.gid}
    if attributes.type == ftype3.NF3REG:
        found["size"] = attributes.size
        if attributes.store:
            found["store"] = str(UUID(bytes=attributes.store))
        if attributes.generation:
            found["generation"] = attributes.generation
        if item.target:
            found["root"] = item.target.hex()
        if attributes.holes:
            found["holes"] = attributes.holes
        # A regular file has no device number.  Its ``rdev`` records whether it has lost data.
        if attributes.rdev[0]:
            found["loss"] = attributes.rdev[0]
    elif attributes.type in _DEVICES:
        found["device"] = list(attributes.rdev)
    elif attributes.type == ftype3.NF3LNK:
        found["target"] = _text(item.target)
    for name in ("atime", "mtime", "ctime"):
        found[name] = _time(getattr(attributes, name))
    if attributes.volume:
        found["volume"] = _id(attributes.volume)
    found |= {name: entries.hex() for name in _ACLS if (entries := getattr(attributes, name))}
    if item.xattrs:
        found["xattrs"] = [[_text(name), _text(value)] for name, value in item.xattrs]
    return found


def _id(obj: int) -> str:
    return f"{obj:016x}"


def _time(nanoseconds: int) -> str:
    whole, rest = divmod(abs(nanoseconds), _SECOND)
    sign = "-" if nanoseconds < 0 else ""
    return f"{sign}{whole}.{rest:09d}"


def _text(value: bytes) -> str | dict[str, str]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(value).decode()}


# ---- from JSON


def parse_line(line: bytes) -> Line:
    """Parse one line of a dump.  Raise ``InvalidLine`` if it is invalid."""
    try:
        fields = _Fields(json.loads(line.decode()))
        if "name" in fields:
            found: Line = _parse_name(fields)
        elif "directory" in fields:
            found = _parse_directory(fields)
        elif "object" in fields:
            found = _parse_object(fields)
        elif "register" in fields:
            found = _parse_register(fields)
        elif "end" in fields:
            found = _parse_end(fields)
        else:
            found = _parse_header(fields)
        fields.expect_no_more()
    except Refusal as error:
        raise InvalidLine("invalid name or attribute value") from error
    except InvalidLine:
        raise
    except (ValueError, TypeError, RecursionError) as error:
        raise InvalidLine("not a valid dump line") from error
    return found


class _Fields:
    """The JSON fields of a line.  Reading a field removes it, so that unknown fields can be detected."""

    def __init__(self, fields: object) -> None:
        if type(fields) is not dict:
            raise InvalidLine("not a JSON object")
        self._fields: dict[str, Any] = fields

    def __contains__(self, name: str) -> bool:
        return name in self._fields

    def take(self, name: str, kind: type, default: Any = _REQUIRED) -> Any:
        """Remove and return a field.  Raise ``InvalidLine`` if it has the wrong type, or is required and missing."""
        value = self._fields.pop(name, default)
        if value is _REQUIRED:
            raise InvalidLine(f"missing field {name!r}")
        if type(value) is not kind:
            raise InvalidLine(f"invalid value in field {name!r}")
        return value

    def matching(self, name: str, pattern: re.Pattern[str]) -> re.Match[str]:
        """Remove a string field and return its match.  Raise ``InvalidLine`` if it does not match the pattern."""
        found = pattern.fullmatch(self.take(name, str))
        if found is None:
            raise InvalidLine(f"invalid value in field {name!r}")
        return found

    def id(self, name: str) -> int:
        """Remove and return a field that holds an object id."""
        obj = int(self.matching(name, _ID)[0], 16)
        if not is_valid(obj):
            raise InvalidLine(f"invalid object id in field {name!r}")
        return obj

    def time(self, name: str) -> int:
        """Remove a time field, and return it in nanoseconds."""
        sign, whole, rest = self.matching(name, _TIME).groups()
        nanoseconds = int(whole) * _SECOND + int(rest)
        return -nanoseconds if sign else nanoseconds

    def text(self, name: str) -> bytes:
        """Remove a string or base64 field, and return it as bytes."""
        return _bytes(self._fields.pop(name, None))

    def expect_no_more(self) -> None:
        """Raise ``InvalidLine`` if an unknown field remains, since ignoring it would lose data."""
        if self._fields:
            raise InvalidLine(f"unknown field {next(iter(self._fields))!r}")


def _bytes(value: object) -> bytes:
    if type(value) is dict and value.keys() == {"base64"} and type(value["base64"]) is str:
        return b64decode(value["base64"], validate=True)
    if type(value) is not str:
        raise InvalidLine("a value is neither a string nor base64")
    return value.encode()


def _parse_header(fields: _Fields) -> Header:
    if fields.take("format", str) != FORMAT:
        raise InvalidLine("unsupported dump format")
    key = None
    if "key_fingerprint" in fields:
        key = bytes.fromhex(fields.matching("key_fingerprint", _FINGERPRINT)[0])
    made = fields.take("made", str)
    made.encode()  # JSON allows lone surrogates, which could not be printed.
    protection = None
    if "snapshot" in fields:
        protection = Protection(fields.matching("snapshot", _SNAPSHOT)[0], fields.take("until", str))
        datetime.fromisoformat(protection.until)
    return Header(UUID(fields.take("dump", str)).bytes, made, key, fields.take("protocol", int, 0), protection)


def _parse_object(fields: _Fields) -> ObjectLine:
    obj = int(fields.matching("object", _ID)[0], 16)
    rows = tuple([(_bytes(key), _bytes(value)) for key, value in fields.take("rows", list)])
    if not is_own(obj) or not all(is_state_row(*row) for row in rows) or len(pack(rows)) > _OBJECT_BYTES_MAX:
        raise InvalidLine("invalid id or rows of a user-defined object")
    return ObjectLine(obj, rows, fields.take("last", bool))


def _parse_register(fields: _Fields) -> RegisterLine:
    name = fields.text("register")
    value = fields.text("value")
    variants = {
        one.name: one for one in possible_variants(fields.take("f", int), fields.take("theta", int), LISTED_BOUND_S)
    }
    variant = variants.get(fields.take("variant", str))
    if variant is None or not 0 < len(name) <= NAME_BYTES_MAX or len(value) > VALUE_BYTES_MAX:
        raise InvalidLine("invalid name, variant or value of a register")
    return RegisterLine(name, variant, fields.take("default", bool), fields.take("valid", bool), value)


def _parse_end(fields: _Fields) -> TrailerLine:
    fields.take("end", bool)
    directories, files, names = (fields.take(name, int) for name in ("directories", "files", "names"))
    return TrailerLine(directories, files, names, fields.take("moment", bool), fields.matching("sha256", _DIGEST)[0])


def _parse_directory(fields: _Fields) -> DirectoryLine:
    obj = fields.id("directory")
    parent = fields.id("parent")
    next_cookie = fields.take("next_cookie", int)
    if not (is_directory(obj) and is_directory(parent) and FIRST_COOKIE <= next_cookie <= COOKIE_MAX):
        raise InvalidLine("invalid directory id, parent or cookie")
    return DirectoryLine(obj, parent, next_cookie, _parse_item(fields, obj, ftype3.NF3DIR, 2))


def _parse_name(fields: _Fields) -> EntryLine:
    where = fields.id("in")
    name = parse_name(fields.text("name"))
    obj = fields.id("id")
    kind = TYPES.get(fields.take("type", str))
    cookie = fields.take("cookie", int)
    if kind is None or is_dot(name) or is_directory(obj) != (kind is ftype3.NF3DIR) or not 0 < cookie < COOKIE_MAX:
        raise InvalidLine("invalid directory entry")
    item = None
    if "links" in fields:  # Only an object's first name carries its metadata.
        item = _parse_item(fields, obj, kind, fields.take("links", int))
    return EntryLine(where, name, cookie, obj, kind, item)


def _parse_item(fields: _Fields, obj: int, kind: ftype3, links: int) -> ObjectMetadata:
    mode = int(fields.matching("mode", _MODE)[0], 8)
    uid = fields.take("uid", int)
    gid = fields.take("gid", int)
    size = 0
    store = b""
    generation = 0
    holes = 0
    device = [0, 0]
    target = b""
    if kind is ftype3.NF3REG:
        size = fields.take("size", int)
        generation = fields.take("generation", int, 0)
        store = UUID(fields.take("store", str)).bytes if "store" in fields else b""
        assert len(store) in (0, STORE_BYTES)
        target = bytes.fromhex(fields.matching("root", _ROOT)[0]) if "root" in fields else b""
        holes = fields.take("holes", int, 0)
        device = [fields.take("loss", int, 0), 0]
    elif kind is ftype3.NF3DIR:
        size = DIRECTORY_BYTES
    elif kind is ftype3.NF3LNK:
        target = fields.text("target")
        size = len(target)
    elif kind in _DEVICES:
        device = fields.take("device", list)
    times = fields.time("atime"), fields.time("mtime"), fields.time("ctime")
    xattrs = tuple([(_bytes(name), _bytes(value)) for name, value in fields.take("xattrs", list, [])])
    if any(name in acl.NAMES for name, _ in xattrs):
        raise InvalidLine("an ACL belongs in the field 'acl' or 'default_acl', not in 'xattrs'")
    major, minor = device
    acls = [bytes.fromhex(fields.take(name, str, "")) for name in _ACLS]
    extension = Extension(fields.id("volume") if "volume" in fields else 0, *acls)
    numbers = (int(kind), mode, links, uid, gid, size, major, minor, *times, store, generation, holes, *extension)
    return ObjectMetadata(parse_attributes(obj, numbers, target), target, xattrs)
