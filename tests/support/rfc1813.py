"""The messages of NFS and MOUNT as the RFC has them, and of NFSACL.  The server is not imported, to share no mistake.

A type turns a value into bytes with ``pack``, and reads one from a stream with ``read``, strictly.
"""

from types import SimpleNamespace

NFS = 100003
MOUNT = 100005
NFSACL = 100227
REG, DIR, BLK, CHR, LNK, SOCK, FIFO = range(1, 8)
UNCHECKED, GUARDED, EXCLUSIVE = range(3)
UNSTABLE, DATA_SYNC, FILE_SYNC = range(3)
SERVER_TIME = 1
CLIENT_TIME = 2
STATUSES = {
    0: "OK", 1: "PERM", 2: "NOENT", 5: "IO", 6: "NXIO", 13: "ACCES", 17: "EXIST", 18: "XDEV", 19: "NODEV", 20: "NOTDIR",
    21: "ISDIR", 22: "INVAL", 27: "FBIG", 28: "NOSPC", 30: "ROFS", 31: "MLINK", 63: "NAMETOOLONG", 66: "NOTEMPTY",
    69: "DQUOT", 70: "STALE", 71: "REMOTE", 10001: "BADHANDLE", 10002: "NOT_SYNC", 10003: "BAD_COOKIE",
    10004: "NOTSUPP", 10005: "TOOSMALL", 10006: "SERVERFAULT", 10007: "BADTYPE", 10008: "JUKEBOX",
}  # fmt: skip


def exactly(stream, length):
    data = stream.read(length)
    assert len(data) == length, "the reply is cut short"
    return data


class Number:
    def __init__(self, length, most=None):
        self.length = length
        self.most = most

    def pack(self, value):
        return (value or 0).to_bytes(self.length, "big")

    def read(self, stream):
        value = int.from_bytes(exactly(stream, self.length), "big")
        assert self.most is None or value <= self.most
        return value


WORD = Number(4)
LONG = Number(8)
BOOL = Number(4, 1)


class Opaque:
    def __init__(self, most=None):
        self.length = Number(4, most)

    def pack(self, value):
        return WORD.pack(len(value)) + value.ljust((len(value) + 3) // 4 * 4, b"\0")

    def read(self, stream):
        length = self.length.read(stream)
        padded = exactly(stream, (length + 3) // 4 * 4)
        assert not any(padded[length:])
        return padded[:length]


class Time:
    def pack(self, ns):
        return words(*divmod(ns, 10**9))

    def read(self, stream):
        return WORD.read(stream) * 10**9 + Number(4, 10**9 - 1).read(stream)


class Maybe:
    def __init__(self, kind):
        self.kind = kind

    def pack(self, value):
        return words(0) if value is None else words(1) + self.kind.pack(value)

    def read(self, stream):
        return self.kind.read(stream) if BOOL.read(stream) else None


class Chain(Maybe):
    def read(self, stream):
        return list(iter(lambda: Maybe.read(self, stream), None))


class Words:
    def read(self, stream):
        return [WORD.read(stream) for _ in range(WORD.read(stream))]


class Acl:
    """Packs a list of (tag, id, permissions), and reads the count and such a list."""

    def pack(self, entries):
        entries = entries or []
        return words(len(entries), len(entries)) + b"".join(words(*entry) for entry in entries)

    def read(self, stream):
        count = WORD.read(stream)
        return count, [tuple(WORD.read(stream) for _ in range(3)) for _ in range(WORD.read(stream))]


class Struct:
    """Packs a tuple or a dictionary; what is left out is zero or absent."""

    def __init__(self, **fields):
        self.fields = fields

    def pack(self, value):
        given = value if isinstance(value, dict) else dict(zip(self.fields, value or (), strict=False))
        return b"".join(kind.pack(given.get(name)) for name, kind in self.fields.items())

    def read(self, stream):
        return SimpleNamespace(**{name: kind.read(stream) for name, kind in self.fields.items()})


class Union:
    """Packs (discriminant, value)."""

    def __init__(self, arms):
        self.arms = arms

    def pack(self, value):
        which, arm = value or (0, None)
        return words(which) + self.arms.get(which, VOID).pack(arm)


class Result:
    """A status and the fields; a failure has those that ``always`` names."""

    def __init__(self, always, **fields):
        self.good = Struct(**fields)
        self.bad = Struct(**{name: fields[name] for name in always.split()})

    def read(self, stream):
        status = STATUSES[WORD.read(stream)]
        return SimpleNamespace(status=status, **vars((self.good if status == "OK" else self.bad).read(stream)))


def words(*numbers):
    return b"".join(map(WORD.pack, numbers))


def _all(kind, names):
    return dict.fromkeys(names.split(), kind)


VOID = Struct()
BYTES = Opaque()
HANDLE = Opaque(64)
TIME = Time()
ACL = Acl()
FATTR = Struct(
    **_all(WORD, "type mode nlink uid gid"),
    **_all(LONG, "size used"),
    **_all(WORD, "major minor"),
    **_all(LONG, "fsid fileid"),
    **_all(TIME, "atime mtime ctime"),
)
POST = Maybe(FATTR)
WCC = Struct(before=Maybe(Struct(size=LONG, mtime=TIME, ctime=TIME)), after=POST)
SATTR = Struct(**_all(Maybe(WORD), "mode uid gid"), size=Maybe(LONG), **_all(Union({CLIENT_TIME: TIME}), "atime mtime"))
DEVICE = Struct(attr=SATTR, major=WORD, minor=WORD)
MADE = Result("wcc", handle=Maybe(HANDLE), attr=POST, wcc=WCC)
CHANGED = Result("wcc", wcc=WCC)
ENTRY = Struct(fileid=LONG, name=BYTES, cookie=LONG)
ENTRY_PLUS = Struct(**ENTRY.fields, attr=POST, handle=Maybe(HANDLE))
FSSTAT = Result("attr", attr=POST, **_all(LONG, "tbytes fbytes abytes tfiles ffiles afiles"), invarsec=WORD)
SIZES = _all(WORD, "rtmax rtpref rtmult wtmax wtpref wtmult dtpref")
HABITS = _all(BOOL, "no_trunc chown_restricted case_insensitive case_preserving")


def _listing(entry):
    return Result("attr", attr=POST, verifier=LONG, entries=Chain(entry), eof=BOOL)


PROCEDURES = {
    "null": (NFS, 0, [], VOID),
    "getattr": (NFS, 1, [HANDLE], Result("", attr=FATTR)),
    "setattr": (NFS, 2, [HANDLE, SATTR, Maybe(TIME)], CHANGED),
    "lookup": (NFS, 3, [HANDLE, BYTES], Result("dir_attr", handle=HANDLE, attr=POST, dir_attr=POST)),
    "access": (NFS, 4, [HANDLE, WORD], Result("attr", attr=POST, access=WORD)),
    "readlink": (NFS, 5, [HANDLE], Result("attr", attr=POST, data=BYTES)),
    "read": (NFS, 6, [HANDLE, LONG, WORD], Result("attr", attr=POST, count=WORD, eof=BOOL, data=BYTES)),
    "write": (NFS, 7, [HANDLE, LONG, WORD, WORD, BYTES], Result("wcc", wcc=WCC, count=WORD, how=WORD, verifier=LONG)),
    "create": (NFS, 8, [HANDLE, BYTES, Union({UNCHECKED: SATTR, GUARDED: SATTR, EXCLUSIVE: LONG})], MADE),
    "mkdir": (NFS, 9, [HANDLE, BYTES, SATTR], MADE),
    "symlink": (NFS, 10, [HANDLE, BYTES, SATTR, BYTES], MADE),
    "mknod": (NFS, 11, [HANDLE, BYTES, Union({BLK: DEVICE, CHR: DEVICE, SOCK: SATTR, FIFO: SATTR})], MADE),
    "remove": (NFS, 12, [HANDLE, BYTES], CHANGED),
    "rmdir": (NFS, 13, [HANDLE, BYTES], CHANGED),
    "rename": (NFS, 14, [HANDLE, BYTES, HANDLE, BYTES], Result("wcc to_wcc", wcc=WCC, to_wcc=WCC)),
    "link": (NFS, 15, [HANDLE, HANDLE, BYTES], Result("attr wcc", attr=POST, wcc=WCC)),
    "readdir": (NFS, 16, [HANDLE, LONG, LONG, WORD], _listing(ENTRY)),
    "readdirplus": (NFS, 17, [HANDLE, LONG, LONG, WORD, WORD], _listing(ENTRY_PLUS)),
    "fsstat": (NFS, 18, [HANDLE], FSSTAT),
    "fsinfo": (NFS, 19, [HANDLE], Result("attr", attr=POST, **SIZES, size_max=LONG, delta=TIME, properties=WORD)),
    "pathconf": (NFS, 20, [HANDLE], Result("attr", attr=POST, linkmax=WORD, name_max=WORD, **HABITS)),
    "commit": (NFS, 21, [HANDLE, LONG, WORD], Result("wcc", wcc=WCC, verifier=LONG)),
    "getacl": (NFSACL, 1, [HANDLE, WORD], Result("attr", attr=POST, selection=WORD, access=ACL, default=ACL)),
    "setacl": (NFSACL, 2, [HANDLE, WORD, ACL, ACL], Result("attr", attr=POST)),
    "mount_null": (MOUNT, 0, [], VOID),
    "mnt": (MOUNT, 1, [BYTES], Result("", handle=HANDLE, flavors=Words())),
    "dump": (MOUNT, 2, [], Chain(Struct(host=Opaque(255), path=Opaque(1024)))),
    "umnt": (MOUNT, 3, [BYTES], VOID),
    "umntall": (MOUNT, 4, [], VOID),
    "export": (MOUNT, 5, [], Chain(Struct(path=Opaque(1024), groups=Chain(Opaque(255))))),
}
"""Program, number, arguments and result."""
