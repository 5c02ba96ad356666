"""The export table and its parser, which accepts a subset of exports(5) with the same defaults."""

import difflib
import ipaddress
import logging
import os
import re
import socket
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from qunfs.base.text_files import decode
from qunfs.net.host_port import AddressError, is_host_name, parse_host
from qunfs.nfs.id_mapping import NOBODY
from qunfs.nfsd.rpc import Address
from qunfs.objects.attributes import ID_MAX
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials

log = logging.getLogger("qunfs.nfs")

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

DEFAULT: Final = "/ localhost(rw,no_root_squash)"
"""The closest equivalent of :func:`default_exports` in exports(5) syntax."""
PATH_BYTES_MAX: Final = 1024
"""MNTPATHLEN of RFC 1813."""
FILE_BYTES_MAX: Final = 256 * 1024

_NAMED: Final = {"*": ("0.0.0.0/0", "::/0"), "localhost": ("127.0.0.0/8", "::1")}
_BEFORE_COMMENT: Final = re.compile(r'(?:"[^"]*"?|[^"#])*')
"""Pattern for the part of a line before the first ``#`` that is outside double quotes."""
_WORD: Final = re.compile(r'(?:"[^"]*"|[^"\s])+')
_OCTAL: Final = re.compile(rb"\\([0-3][0-7]{2})")
"""Pattern for an octal escape, with which exports(5) writes special bytes in a path."""
_CLIENT: Final = re.compile(r"([^()]+)(?:\(([^()]*)\))?")
"""Pattern for ``CLIENT`` or ``CLIENT(OPTIONS)``."""
_NUMBER: Final = re.compile(r"[0-9]{1,10}")
_IDS: Final = ("anonuid", "anongid")
_FLAGS: Final[dict[str, dict[str, bool]]] = {
    "ro": {"writable": False},
    "rw": {"writable": True},
    "root_squash": {"root_squash": True},
    "no_root_squash": {"root_squash": False},
    "all_squash": {"all_squash": True},
    "no_all_squash": {"all_squash": False},
    "secure": {"secure": True},
    "insecure": {"secure": False},
    "manage_gids": {"manage_gids": True},
    "sync": {},  # These three options describe what the server always does.
    "no_subtree_check": {},
    "sec=sys": {},
}
_IGNORED: Final = re.compile(
    r"async|subtree_check|nordirplus|(no_)?(wdelay|acl|pnfs|auth_nlm)|(no)?(hide|crossmnt)|(in)?secure_locks"
    r"|(mp|mountpoint)(=.+)?|(fsid|refer|replicas|reexport)=.+"
    r"|sec=(\w+:)*sys(:\w+)*|xprtsec=(\w+:)*none(:\w+)*"  # These offer a choice that includes plain AUTH_SYS.
)
"""Pattern for the options of exports(5) that are accepted but have no effect."""


@dataclass(frozen=True, slots=True)
class Export:
    """One export: a path, a client network, and the options that apply to them."""

    path: bytes
    network: Network
    writable: bool = False
    root_squash: bool = True
    all_squash: bool = False
    secure: bool = True
    """Whether calls must come from a port below 1024, which only the client's superuser can use."""
    manage_gids: bool = False
    """Whether a user's supplementary groups come from this machine's user database instead of the call."""
    anonuid: int = NOBODY
    anongid: int = NOBODY
    private_to: Credentials | None = None
    """If set, only root and this local user are served, and the user cannot claim another identity."""
    client: str = field(default="", compare=False)
    """The client as written in the export line, such as a host name or ``*``."""
    ignored: tuple[str, ...] = field(default=(), compare=False)
    """Options that were accepted but have no effect in qunfs."""


class Exports:
    """A server's export table, which can be replaced while it runs."""

    def __init__(self, exports: Iterable[Export]) -> None:
        self.on_update: Final[list[Callable[[], object]]] = []
        self.update(exports)
        owners = [export.private_to.uid for export in self.given if export.private_to is not None]
        self.users: Final = frozenset([0, *owners] if owners else [])
        """The only local uids that are served.  Empty if there is no such restriction."""

    def update(self, exports: Iterable[Export]) -> None:
        """Replace all exports, and call the functions in ``on_update``."""
        self.given = list(exports)
        self.by_path: dict[bytes, list[Export]] = {}
        for export in sorted(self.given, key=lambda one: -one.network.prefixlen):
            self.by_path.setdefault(export.path, []).append(export)
        for callback in self.on_update:
            callback()

    def find(self, path: bytes, address: Address) -> Export | None:
        """Return the export of exactly this path to an address.  If several match, the smallest network wins."""
        return next((export for export in self.by_path.get(path, ()) if address in export.network), None)

    def above(self, path: bytes, address: Address) -> Export | None:
        """Return the innermost export that contains ``path`` and is available to an address, or None."""
        within = joined(names_in(path)) + b"/"
        outer = sorted([one for one in self.by_path if within.startswith(one.rstrip(b"/") + b"/")], reverse=True)
        return next(filter(None, [self.find(one, address) for one in outer]), None)

    def read_only(self) -> Exports:
        """Return a read-only copy of the exports, for a server that has no write access to the cluster.

        The replicas cannot enforce this, because they see a WRITE only after the server has performed it.
        """
        return Exports(replace(export, writable=False) for export in self.given)

    def admits(self, address: Address) -> bool:
        """Return whether anything is exported to an address."""
        return any(self.find(path, address) for path in self.by_path)


def default_exports(own: Credentials) -> list[Export]:
    """Return the default exports: ``/`` to localhost, for root and the user who runs the server only."""
    return [replace(export, secure=False, private_to=own) for export in parse_line(DEFAULT)]


def names_in(path: bytes) -> list[bytes]:
    """Split a path into its components, dropping empty ones and ``.``."""
    return [name for name in path.split(b"/") if name not in (b"", b".")]


def joined(names: list[bytes]) -> bytes:
    """Join components into an absolute path."""
    return b"/" + b"/".join(names)


def read_file(path: Path) -> list[Export]:
    """Parse an exports file.  Raises LocalError."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; --exports names a file with lines like: {DEFAULT}") from error
    if len(data) > FILE_BYTES_MAX:
        raise LocalError(f"{path}: larger than {FILE_BYTES_MAX // 1024} KiB; name networks instead of single hosts")
    # Paths are bytes, so those of a file that is not UTF-16 or UTF-32 must stay as they are.
    data = decode(data, keep_bytes=True).text.encode(errors="surrogateescape")
    if b"\0" in data:
        raise LocalError(f"{path}: not text; save it as UTF-8")
    exports: list[Export] = []
    entry: list[tuple[str, str]] = []
    for number, raw in enumerate([*data.splitlines(), b""], 1):
        line = _without_comment(os.fsdecode(raw))
        entry += _words(line.removesuffix("\\"), f"{path}, line {number}")
        if not line.endswith("\\"):
            exports += _exports_of(entry)
            entry = []
    if not exports:
        raise LocalError(f"{path}: exports nothing; add a line like: {DEFAULT}")
    return exports


def parse_line(line: str, where: str = "--export") -> list[Export]:
    """Parse ``PATH [-OPTION,...] CLIENT(OPTION,...) ...``.  Raises LocalError, whose message begins with ``where``."""
    return list(_exports_of(_words(_without_comment(line), where)))


def _without_comment(line: str) -> str:
    return next(_BEFORE_COMMENT.finditer(line))[0].strip()


def _words(line: str, where: str) -> list[tuple[str, str]]:
    """Split a line into words.  Each keeps its location, because an entry can span lines."""
    if line.count('"') % 2:
        raise LocalError(f'{where}: a quotation does not end: add a closing "')
    return [(word.replace('"', ""), where) for word in _WORD.findall(line)]


def _exports_of(entry: list[tuple[str, str]]) -> Iterator[Export]:
    """Yield the exports of one entry, given as its words with their locations.  Raises LocalError.

    The first word is the path.  A word that begins with ``-`` adds default options for the clients after it.
    """
    if not entry:
        return
    (text, where), *clients = entry
    try:
        path = _path(text)
        defaults = ""
        if all(word.startswith("-") for word, _ in clients):
            raise ValueError(f"{text!r} is exported to nobody: add a client, such as 192.0.2.0/24(rw)")
        for word, where in clients:
            for name in _IDS:
                if len(set(re.findall(rf"{name}=(\w*)", word.lower()))) > 1:
                    raise ValueError(f"{name} has different values in {word!r}; give it once")
            if word.startswith("-"):
                defaults += word[1:].lower() + ","
                _options(defaults)  # Report a mistake on this line, not on the client's.
            elif found := _CLIENT.fullmatch(word.lower()):
                options = _options(defaults + (found[2] or ""))
                yield from (Export(path, one, client=found[1], **options) for one in _networks(found[1], where))
            else:
                raise ValueError(f"{word[:80]!r}: write CLIENT(OPTION,OPTION) without blanks, such as 192.0.2.0/24(rw)")
        if word.startswith("-"):
            raise ValueError(f"{word[:80]!r} applies to no client: put default options before the clients")
    except ValueError as error:
        raise LocalError(f"{where}: {error}") from error


def _path(text: str) -> bytes:
    names = names_in(_OCTAL.sub(lambda digits: bytes([int(digits[1], 8)]), os.fsencode(text)))
    if not text.startswith("/") or b".." in names or len(joined(names)) > PATH_BYTES_MAX:
        raise ValueError(f"{text[:80]!r}: a path begins with /, has no .. and is at most {PATH_BYTES_MAX} bytes long")
    return joined(names)


def _networks(client: str, where: str) -> list[Network]:
    if client in _FLAGS:
        raise ValueError(f"{client!r} is an option: write CLIENT({client})")
    texts = _NAMED.get(client) or (_resolve(client, where) if is_host_name(client) else [client])
    try:
        return [ipaddress.ip_network(text, strict=False) for text in texts]
    except ValueError:
        advice = "give a host name, an address, a network or *; wildcard names, netgroups and gss/ are not supported"
        raise ValueError(f"{_fault_in(client[:80])}: {advice}") from None


def _fault_in(client: str) -> str:
    """Return a malformed client, with the cause if that lies in its host.  ``ip_network`` gives none."""
    try:
        parse_host(client.partition("/")[0])
    except AddressError as error:
        return str(error)
    return repr(client)


def _resolve(name: str, where: str) -> list[str]:
    """Return a host's addresses.

    An unknown host is skipped with a warning, so that a retired host cannot stop the server.  Any other failure raises
    ValueError, so that a DNS outage does not silently lock clients out.
    """
    try:
        return sorted({str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)})
    except OSError as error:
        if error.errno not in (socket.EAI_NONAME, socket.EAI_NODATA):
            raise ValueError(f"cannot look up {name!r}: {error.strerror}; check DNS, or give an address") from None
    log.warning("%s: skipping the unknown host %r; correct the name, or give an address", where, name)
    return []


def _options(text: str) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for option in filter(None, text.split(",")):
        name, _, value = option.partition("=")
        if name in _IDS:
            if not _NUMBER.fullmatch(value) or int(value) > ID_MAX:
                raise ValueError(f"{option[:80]}: give a number from 0 to {ID_MAX}")
            options[name] = int(value)
        elif option in _FLAGS:
            options |= _FLAGS[option]
        elif _IGNORED.fullmatch(option):
            options["ignored"] = (*options.get("ignored", ()), option)
        elif name in ("sec", "xprtsec", "security_label"):
            raise ValueError(f"{option[:80]}: qunfs has only sec=sys, without TLS or labels; remove it if that will do")
        else:
            known = [*_FLAGS, *_IDS]
            near = difflib.get_close_matches(name[:80], known, 1)
            advice = f"did you mean {near[0]}?" if near else f"the options are {', '.join(known)}"
            raise ValueError(f"unknown option {option[:80]!r}; {advice}")
    return options
