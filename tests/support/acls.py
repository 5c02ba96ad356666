"""Helpers that write ACLs in the short text form of acl(5)."""

import struct

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3

ACCESS = b"system.posix_acl_access"
DEFAULT = b"system.posix_acl_default"
NO_ID = 0xFFFF_FFFF
SHARED = "u::rwx u:2000:rwx g::r m::rwx o::"
"""An ACL that grants one user more than the others, and the owning group less than the mode shows."""


def pack_entries(entries: list[tuple[int, int, int]]) -> bytes:
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)


def encode(text: str) -> bytes:
    """Return Linux's extended attribute for entries that are separated by spaces."""
    entries = []
    for kind, who, letters in (entry.split(":") for entry in text.split()):
        tag = {"u": 1, "g": 4, "m": 16, "o": 32}[kind] << bool(who)
        entries.append((tag, sum(1 << "xwr".index(letter) for letter in letters), int(who or NO_ID)))
    return pack_entries(entries)


def with_entries(count: int) -> str:
    return " ".join(["u::rwx", *[f"u:{5000 + uid}:r" for uid in range(count - 4)], "g:: m::r o::"])


async def setfacl(service: MetadataService, obj: int, text: str, name: bytes = ACCESS) -> None:
    assert (await service.setxattr(SUPERUSER, obj, name, encode(text))).status is nfsstat3.NFS3_OK


async def getfacl(service: MetadataService, obj: int, name: bytes = ACCESS) -> bytes:
    """Return an ACL as an extended attribute, which is empty if there is none."""
    status, value = await service.getxattr(SUPERUSER, obj, name)
    assert status is (nfsstat3.NFS3_OK if value else nfsstat3.NFS4ERR_NOXATTR)
    return value
