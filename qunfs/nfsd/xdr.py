"""XDR (RFC 4506): reading what anybody may have sent, and writing."""

import struct
from enum import IntEnum
from typing import Final, TypeVar

E = TypeVar("E", bound=IntEnum)

UNIT: Final = 4
FALSE: Final = b"\0\0\0\0"
TRUE: Final = b"\0\0\0\1"

uint: Final = struct.Struct(">I").pack
hyper: Final = struct.Struct(">Q").pack


class Garbage(Exception):
    """Bytes are not what their type says."""


class Reader:
    """Takes one value after the other from untrusted bytes.  Each method raises Garbage and nothing else."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def fixed(self, length: int) -> bytes:
        """Opaque data of a known length."""
        start = self._at
        self._at = start + length + -length % UNIT
        if self._at > len(self._data):
            raise Garbage("cut short")
        return self._data[start : start + length]

    def uint(self) -> int:
        return int.from_bytes(self.fixed(UNIT))

    def hyper(self) -> int:
        return int.from_bytes(self.fixed(2 * UNIT))

    def at_most(self, most: int) -> int:
        """An unsigned integer with a bound, such as a length."""
        number = self.uint()
        if number > most:
            raise Garbage(f"{number} where at most {most} is allowed")
        return number

    def boolean(self) -> bool:
        return bool(self.at_most(1))

    def enum(self, kind: type[E]) -> E:
        try:
            return kind(self.uint())
        except ValueError as error:
            raise Garbage(str(error)) from None

    def opaque(self, most: int) -> bytes:
        """Opaque data or a string, of at most so many bytes."""
        return self.fixed(self.at_most(most))

    def rest(self) -> bytes:
        """What has not been read; it still can be."""
        return self._data[self._at :]


def opaque(data: bytes) -> bytes:
    """Opaque data or a string, with its length."""
    return b"".join((uint(len(data)), data, FALSE[: -len(data) % UNIT]))


def uints(*numbers: int) -> bytes:
    """Unsigned integers, booleans and enums in a row."""
    return struct.pack(f">{len(numbers)}I", *numbers)


def linked(items: list[bytes]) -> bytes:
    """A list in which each item points to the next."""
    return b"".join([TRUE + item for item in items]) + FALSE
