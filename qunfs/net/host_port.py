"""Parse the addresses that users type, and format addresses for messages.

libc accepts more than users mean: it reads 127.0.0.010 as 127.0.0.8, and 10.0.1 as 10.0.0.1.  So every typed address
passes through here before it is stored or used.  Stored files are not held to these rules, because they must load.

Two spellings of one name or IP address count as the same.
"""

import ipaddress
import re
from typing import Final

from qunfs.protocol.model.errors import LocalError

PORT_MAX: Final = 65535
_LABELS: Final = re.compile(r"(?=.{1,253}\Z)(?!-)([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)
_ENDS_IN_NUMBER: Final = re.compile(r"(.*\.)?(\d+|0x[\da-f]+)\.?", re.ASCII | re.IGNORECASE)
_INTERFACE: Final = re.compile(r"(?=.{1,15}\Z)[\w-]+(\.[\w-]+)*", re.ASCII)
_PORT: Final = re.compile(r"[0-9]{1,5}")


class AddressError(LocalError):
    """A mistyped host or port.  The message gives the cause."""


def format_host(host: str) -> str:
    """Return a host as it is written before a colon: an IPv6 address gets brackets."""
    return f"[{host}]" if ":" in host else host


def format_address(host: str, port: int) -> str:
    """Return ``HOST:PORT`` in the form that :func:`parse_address` reads."""
    return f"{format_host(host)}:{port}"


def is_host_name(text: str) -> bool:
    """Return whether ``text`` is a well-formed name, which libc would not take for an IPv4 address."""
    return bool(_LABELS.fullmatch(text)) and not _ENDS_IN_NUMBER.fullmatch(text)


def parse_ip(text: str) -> str:
    """Return the canonical form of an IP address without a port.  Raises AddressError.

    Either kind may be in brackets, since a template such as ``[$(POD_IP)]:9470`` cannot know which it will get.
    """
    try:
        if text.startswith("[") and text.endswith("]"):
            return _bare_ip(text[1:-1])
        if text.count(":") == 1 or "]:" in text:
            raise ValueError("it must have no port")
        if "[" in text or "]" in text:
            raise ValueError("its brackets do not match")
        return _bare_ip(text)
    except ValueError as error:
        raise AddressError(f"{text!r} is not an IP address ({error})") from None


def _bare_ip(text: str) -> str:
    if ":" not in text:
        return str(ipaddress.IPv4Address(text))
    address = ipaddress.IPv6Address(text)
    if address.scope_id and not _INTERFACE.fullmatch(address.scope_id):
        raise ValueError(f"{address.scope_id!r} is not the name of an interface")
    return str(address.ipv4_mapped or address)


def parse_host(text: str) -> str:
    """Return the canonical form of a host name or an IP address.  Raises AddressError."""
    if is_host_name(text):
        return text.lower()
    if _ENDS_IN_NUMBER.fullmatch(text) or set(text) & set(":[]"):
        return parse_ip(text)
    raise AddressError(f"{text!r} is not a host name (use letters, digits, - and _, in parts of 1 to 63 between dots)")


def parse_address(text: str, *, default_host: str | None = None, default_port: int | None = None) -> tuple[str, int]:
    """Parse ``HOST:PORT``, with an IPv6 address in brackets, and return the canonical host.  Raises AddressError.

    The part that has a default may be left out, together with the colon.  The port may be 0.
    """
    text = text.strip()
    if "/" in text:
        raise AddressError(f"{text!r} is a URL or a path, not HOST:PORT")
    if text.count(":") > 1 and not text.startswith("["):
        raise AddressError(f"{text!r} has several colons, and an IPv6 address needs brackets, as in [::1]:9000")
    if text.count("[") != text.count("]"):
        raise AddressError(f"the brackets of {text!r} do not match")
    host, colon, port = text.rpartition(":")
    if not colon and default_host is not None:
        host = default_host
    elif not colon or "]" in port:
        if default_port is None:
            raise AddressError(f"{text!r} has no :PORT at its end")
        return parse_host(text), default_port
    if not host:
        raise AddressError(f"{text!r} has no host")
    if not _PORT.fullmatch(port) or int(port) > PORT_MAX:
        raise AddressError(f"{port!r} is not a port (a number up to {PORT_MAX})")
    return parse_host(host), int(port)


def canonical(address: tuple[str, int]) -> tuple[str, int]:
    """Return the form in which two spellings of an address are equal.  A malformed host, once stored, is kept."""
    host, port = address
    try:
        return parse_host(host), port
    except AddressError:
        return host, port
