"""Encode and parse the JSON lines of a dump.

Names, symlink targets and extended attributes are bytes, and are written in base64 unless they are valid UTF-8.  Ids
are written in hex, like the file names in a contents folder.  Ids and times are strings, because many JSON parsers keep
only 53 bits of a number.  ACLs are written in hex, as :mod:`qunfs.objects.acl` stores them.
"""

import json
import re
from base64 import b64decode, b64encode
from datetime import datetime
from typing import Annotated, Any, Final, NamedTuple
from uuid import UUID

from msgspec import Meta, Struct, field

from qunfs.base import records
from qunfs.base.formatting import plain
from qunfs.objects import acl
from qunfs.objects.codes import COOKIE_MAX, ftype3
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
_OBJECT_BYTES_MAX: Final = DEFAULT_LIMITS.argument_bytes_max - 256
_ACLS: Final = ("acl", "default_acl")
FOLDER_RECORD: Final = re.compile(rb"(?:contents|mounts/(?P<client>[^/]+))/folders/(?P<store>[0-9a-f]{32})")
"""The name of the register that has the record of a contents folder: see client/vfs/folder_registers.py."""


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
    """Fingerprint of the key for the replicated contents.  None if there are none, or if the dump does not say."""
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

    @property
    def is_of_program(self) -> bool:
        """False for the record of a contents folder, which is the only register of qunfs itself in a dump."""
        return FOLDER_RECORD.fullmatch(self.name) is None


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
    return (*numbers, a.atime, a.mtime, a.shown_ctime, a.store, a.generation, *optional)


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
    found.update(atime=_time(attributes.atime), mtime=_time(attributes.mtime), ctime=_time(attributes.shown_ctime))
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


class _Fields(Struct, forbid_unknown_fields=True):
    """The base class of a line's JSON objects.  They refuse unknown fields, since ignoring one would lose data."""


class _Base64(_Fields):
    base64: str


_Bytes = str | _Base64
_Id = Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\z")]
_Time = Annotated[str, Meta(pattern=r"\A-?[0-9]{1,10}\.[0-9]{9}\z")]


class _HeaderFields(_Fields):
    format: str
    dump: str
    made: str
    key_fingerprint: Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\z")] = ""
    protocol: int = 0


class _ProtectedHeaderFields(_HeaderFields, kw_only=True):
    snapshot: Annotated[str, Meta(pattern=r"\A[0-9a-f]{12,64}\z")]
    until: str


class _ObjectFields(_Fields):
    object: _Id
    rows: list[tuple[_Bytes, _Bytes]]
    last: bool


class _RegisterFields(_Fields):
    register: _Bytes
    variant: str
    f: int
    theta: int
    default: bool
    valid: bool
    value: _Bytes


class _TrailerFields(_Fields):
    end: bool
    directories: int
    files: int
    names: int
    moment: bool
    sha256: Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\z")]


class _EntryFields(Struct):
    """The fields that every entry has.  An object's first name also has those of its metadata."""

    where: _Id = field(name="in")
    name: _Bytes
    id: _Id
    type: str
    cookie: Annotated[int, Meta(gt=0, lt=COOKIE_MAX)]


class _MetadataFields(_Fields, kw_only=True):
    mode: Annotated[str, Meta(pattern=r"\A[0-7]{4}\z")]
    uid: int
    gid: int
    atime: _Time
    mtime: _Time
    ctime: _Time
    volume: _Id = ""
    acl: str = ""
    default_acl: str = ""
    xattrs: tuple[tuple[_Bytes, _Bytes], ...] = ()


class _DirectoryFields(_MetadataFields):
    directory: _Id
    parent: _Id
    next_cookie: Annotated[int, Meta(ge=FIRST_COOKIE, le=COOKIE_MAX)]


class _LinkedFields(_MetadataFields):
    links: int


class _FileFields(_LinkedFields):
    size: int
    store: Annotated[str, Meta(min_length=1)] = ""
    generation: int = 0
    root: Annotated[str, Meta(pattern=r"\A[0-9a-f]{66}\z")] = ""
    holes: int = 0
    loss: int = 0


class _SymlinkFields(_LinkedFields):
    target: _Bytes


class _DeviceFields(_LinkedFields):
    device: tuple[int, int]


_ENTRY_KEYS: Final = _EntryFields.__struct_encode_fields__
_FIELDS_OF: Final[dict[ftype3, type[_LinkedFields]]] = {
    ftype3.NF3REG: _FileFields,
    ftype3.NF3LNK: _SymlinkFields,
    **dict.fromkeys(_DEVICES, _DeviceFields),
}


def parse_line(line: bytes) -> Line:
    """Parse one line of a dump.  Raise ``InvalidLine`` if it is invalid."""
    try:
        fields = records.load(dict, line.decode())
        if "name" in fields:
            return _parse_entry(fields)
        if "directory" in fields:
            return _parse_directory(records.convert(_DirectoryFields, fields))
        if "object" in fields:
            return _parse_object(records.convert(_ObjectFields, fields))
        if "register" in fields:
            return _parse_register(records.convert(_RegisterFields, fields))
        if "end" in fields:
            end = records.convert(_TrailerFields, fields)
            return TrailerLine(end.directories, end.files, end.names, end.moment, end.sha256)
        return _parse_header(fields)
    except Refusal as error:
        raise InvalidLine("invalid name or attribute value") from error
    except InvalidLine:
        raise
    except ValueError as error:
        raise InvalidLine(f"not a valid dump line ({plain(str(error))})") from error


def _bytes(value: _Bytes) -> bytes:
    return value.encode() if isinstance(value, str) else b64decode(value.base64, validate=True)


def _parse_id(text: str) -> int:
    obj = int(text, 16)
    if not is_valid(obj):
        raise InvalidLine(f"invalid object id {text}")
    return obj


def _parse_header(fields: dict[str, Any]) -> Header:
    if fields.get("format", FORMAT) != FORMAT:
        raise InvalidLine("unsupported dump format")
    header = records.convert(_ProtectedHeaderFields if "snapshot" in fields else _HeaderFields, fields)
    header.made.encode()  # JSON allows lone surrogates, which could not be printed.
    protection = None
    if isinstance(header, _ProtectedHeaderFields):
        datetime.fromisoformat(header.until)
        protection = Protection(header.snapshot, header.until)
    key = bytes.fromhex(header.key_fingerprint) or None
    return Header(UUID(header.dump).bytes, header.made, key, header.protocol, protection)


def _parse_object(fields: _ObjectFields) -> ObjectLine:
    obj = int(fields.object, 16)
    rows = tuple([(_bytes(key), _bytes(value)) for key, value in fields.rows])
    if not is_own(obj) or not all(is_state_row(*row) for row in rows) or len(pack(rows)) > _OBJECT_BYTES_MAX:
        raise InvalidLine("invalid id or rows of a user-defined object")
    return ObjectLine(obj, rows, fields.last)


def _parse_register(fields: _RegisterFields) -> RegisterLine:
    name = _bytes(fields.register)
    value = _bytes(fields.value)
    variants = {one.name: one for one in possible_variants(fields.f, fields.theta, LISTED_BOUND_S)}
    variant = variants.get(fields.variant)
    if variant is None or not 0 < len(name) <= NAME_BYTES_MAX or len(value) > VALUE_BYTES_MAX:
        raise InvalidLine("invalid name, variant or value of a register")
    return RegisterLine(name, variant, fields.default, fields.valid, value)


def _parse_directory(fields: _DirectoryFields) -> DirectoryLine:
    obj = _parse_id(fields.directory)
    parent = _parse_id(fields.parent)
    if not (is_directory(obj) and is_directory(parent)):
        raise InvalidLine("invalid directory id or parent")
    return DirectoryLine(obj, parent, fields.next_cookie, _parse_metadata(fields, obj, ftype3.NF3DIR, 2))


def _parse_entry(fields: dict[str, Any]) -> EntryLine:
    entry = records.convert(_EntryFields, fields)
    name = parse_name(_bytes(entry.name))
    obj = _parse_id(entry.id)
    kind = TYPES.get(entry.type)
    if kind is None or is_dot(name) or is_directory(obj) != (kind is ftype3.NF3DIR):
        raise InvalidLine("invalid directory entry")
    item = None
    if len(fields) > len(_ENTRY_KEYS):  # Only an object's first name carries its metadata.
        for key in _ENTRY_KEYS:
            del fields[key]
        metadata = records.convert(_FIELDS_OF.get(kind, _LinkedFields), fields)
        item = _parse_metadata(metadata, obj, kind, metadata.links)
    return EntryLine(_parse_id(entry.where), name, entry.cookie, obj, kind, item)


def _parse_metadata(fields: _MetadataFields, obj: int, kind: ftype3, links: int) -> ObjectMetadata:
    size = DIRECTORY_BYTES if kind is ftype3.NF3DIR else 0
    store = b""
    generation = 0
    holes = 0
    device = (0, 0)
    target = b""
    if isinstance(fields, _FileFields):
        size = fields.size
        store = UUID(fields.store).bytes if fields.store else b""
        generation = fields.generation
        holes = fields.holes
        device = (fields.loss, 0)
        target = bytes.fromhex(fields.root)
    elif isinstance(fields, _SymlinkFields):
        target = _bytes(fields.target)
        size = len(target)
    elif isinstance(fields, _DeviceFields):
        device = fields.device
    # A time has exactly nine decimals, so without its point it is in nanoseconds.
    times = [int(time.replace(".", "")) for time in (fields.atime, fields.mtime, fields.ctime)]
    xattrs = tuple([(_bytes(name), _bytes(value)) for name, value in fields.xattrs])
    if any(name in acl.NAMES for name, _ in xattrs):
        raise InvalidLine("an ACL belongs in the field 'acl' or 'default_acl', not in 'xattrs'")
    volume = _parse_id(fields.volume) if fields.volume else 0
    extension = Extension(volume, bytes.fromhex(fields.acl), bytes.fromhex(fields.default_acl))
    owner = (fields.uid, fields.gid)
    numbers = (int(kind), int(fields.mode, 8), links, *owner, size, *device, *times, store, generation, holes)
    return ObjectMetadata(parse_attributes(obj, (*numbers, *extension), target), target, xattrs)
