"""Cards: a server's address and public keys, created on its own machine so that the private keys never travel.

A card is Base64 between two marker lines.  It encodes a format byte, the port, the X25519 key, the host's length, the
host, the certificate and a checksum.  The checksum detects damage in transit, and is not a signature.

A card's private keys *wait* in ``DIR/cards/ID`` until a cluster.toml that names them is installed.  They then move to
the server's own directory.
"""

import base64
import hashlib
import re
import struct
import textwrap
from pathlib import Path
from typing import Final, Self

from qunfs.base import lookups
from qunfs.base.paths import read_small, sync_directory
from qunfs.base.trees import remove_tree
from qunfs.cluster import keys
from qunfs.cluster.file import HOST
from qunfs.cluster.lenient_toml import decoded
from qunfs.cluster.model import WAITING, Server
from qunfs.net.host_port import canonical, format_address
from qunfs.protocol.model.errors import LocalError

_BEGIN: Final = "-----BEGIN QUNFS CARD-----"
_END: Final = "-----END QUNFS CARD-----"
_FORMAT: Final = 1
_HEADER: Final = struct.Struct(">BH32sB")
"""The format byte, the port, the X25519 public key and the length of the host."""
_CHECKSUM_BYTES: Final = 8


class Card(tuple[str, int]):
    """A (host, port) pair with a server's public keys.  It can be passed wherever an address is expected."""

    certificate_der: bytes
    mac_public: bytes

    @classmethod
    def of(cls, host: str, port: int, certificate_der: bytes, mac_public: bytes) -> Self:
        """Return a card with these fields."""
        card = cls((host, port))
        card.certificate_der = certificate_der
        card.mac_public = mac_public
        return card

    def server(self, index: int) -> Server:
        """Return the card as an entry for cluster.toml."""
        return Server(index, self[0], self[1], self.certificate_der, self.mac_public)

    def text(self) -> str:
        """Return the card as text that :func:`parse_untrusted` reads back."""
        host, port = self
        body = _HEADER.pack(_FORMAT, port, self.mac_public, len(host)) + host.encode() + self.certificate_der
        lines = textwrap.wrap(base64.b64encode(body + _checksum(body)).decode(), 64)
        return "\n".join([f"Public keys of the qunfs server at {format_address(host, port)}", _BEGIN, *lines, _END, ""])


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]


def parse_untrusted(saved: bytes) -> Card:
    """Return the only card in a text, which may be a whole e-mail.  Raises ValueError with the reason."""
    from qunfs.cluster.public_keys import check_card_certificate, mac_identity

    # Mail programs quote, indent and wrap lines, even the markers, and turn hyphens into dashes.
    text = re.sub(r"[^A-Za-z0-9+/]", "", decoded(saved))
    blocks = [part.partition("ENDQUNFSCARD") for part in text.split("BEGINQUNFSCARD")[1:]]
    if not blocks or not all(end for _, end, _ in blocks):
        raise ValueError(f"the line {_END if blocks else _BEGIN} is missing")
    if len({block for block, _, _ in blocks}) > 1:
        raise ValueError("the file holds several different cards")
    encoded = blocks[0][0]
    packed = b""
    if len(encoded) % 4 != 1:  # No Base64 text has that length.
        packed = base64.b64decode(encoded + "=" * (-len(encoded) % 4))
    body = packed[:-_CHECKSUM_BYTES]
    if len(body) < _HEADER.size or packed[-_CHECKSUM_BYTES:] != _checksum(body):
        raise ValueError("its checksum is wrong, so it was damaged on the way")
    layout, port, mac_public, length = _HEADER.unpack_from(body)
    if layout != _FORMAT:
        raise ValueError(f"it has format {layout}, which needs another release of qunfs")
    rest = body[_HEADER.size :]
    host = rest[:length].decode("ascii", "replace")
    certificate_der = rest[length:]
    if not HOST.fullmatch(host) or not port:
        raise ValueError("its address is malformed")
    check_card_certificate(certificate_der)
    mac_identity(mac_public)
    return Card.of(host, port, certificate_der, mac_public)


def read(path: Path) -> Card:
    """Read a card from a file.  Raises LocalError."""
    try:
        return parse_untrusted(read_small(path))
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; give a file with the output of qunfs card") from error
    except ValueError as error:
        raise LocalError(f"{path}: not a usable card: {error}; ask its operator to send it again") from error


def waiting(directory: Path) -> dict[Path, Card]:
    """Return the cards whose private keys wait in a cluster directory, by the directory of those keys."""
    return {path.parent: read(path) for path in sorted(lookups.glob(directory, f"{WAITING}/[!.]*/card"))}


def create(directory: Path, host: str, port: int) -> Card:
    """Create keys for an address, unless some are waiting already, and return their card.  Raises OSError."""
    from qunfs.cluster.public_keys import new_card_certificate

    directory.mkdir(parents=True, exist_ok=True)
    with keys.lock_directory(directory):
        for card in waiting(directory).values():
            if canonical(card) == canonical((host, port)):
                return card
        keys.ensure_directory(directory / WAITING)
        draft = _cleared_draft(directory / WAITING)
        keys.ensure_directory(draft)
        card = Card.of(host, port, new_card_certificate(draft), keys.new_mac_key(draft))
        keys.write_new(draft / "card", card.text())
        sync_directory(draft)
        draft.rename(draft.with_name(_checksum(card.certificate_der).hex()))
        sync_directory(draft.parent)
        return card


def discard(folder: Path) -> None:
    """Delete a card's waiting keys.  They are renamed first, so that a crash cannot leave a part of them waiting."""
    draft = folder.rename(_cleared_draft(folder.parent))
    sync_directory(folder.parent)
    remove_tree(draft)


def _cleared_draft(parent: Path) -> Path:
    draft = parent / ".draft"
    remove_tree(draft, ignore_errors=True)
    return draft
