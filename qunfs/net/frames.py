"""Frames on a byte stream: a length (4 bytes, big-endian), then that many bytes of payload."""

from struct import Struct
from typing import Final

from qunfs.protocol.model.errors import LocalError, MalformedMessage

HEADER: Final = Struct(">I")
_HEADER_BYTES: Final = 4
_header_at: Final = HEADER.unpack_from


def frame_header(payload_bytes: int, frame_bytes_max: int) -> bytes:
    """Return the length header for a payload.  Raises LocalError if the payload is too large for a frame."""
    if payload_bytes > frame_bytes_max:
        raise LocalError(f"a frame of {payload_bytes} bytes exceeds the limit of {frame_bytes_max}")
    return payload_bytes.to_bytes(_HEADER_BYTES, "big")


class FrameDecoder:
    """Splits a byte stream into frame payloads.  It buffers at most one incomplete frame."""

    __slots__ = ("_frame_bytes_max", "_needed", "_partial")

    def __init__(self, frame_bytes_max: int) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._partial = bytearray()
        self._needed = 0
        """Size that the buffered incomplete frame must reach before it is parsed again."""

    def inside_frame(self) -> bool:
        """Return whether an incomplete frame is buffered."""
        return bool(self._partial)

    def held_bytes(self) -> int:
        """Return the number of buffered bytes of the incomplete frame."""
        return len(self._partial)

    def missing_bytes(self) -> int:
        """Return the number of bytes that the incomplete frame is known to lack."""
        return self._needed - len(self._partial) if self._partial else 0

    def feed_untrusted(self, chunk: bytes) -> list[bytes]:
        """Add a chunk of the stream, and return the payloads that it completes, in order.

        Raises MalformedMessage if a length exceeds the limit, without buffering that frame's payload.
        """
        data: bytes | bytearray = chunk
        if not self._partial and len(chunk) > _HEADER_BYTES:
            # When mypyc has compiled this module, shifting is faster than unpacking with ``HEADER``.
            length = chunk[0] << 24 | chunk[1] << 16 | chunk[2] << 8 | chunk[3]
            if length == len(chunk) - _HEADER_BYTES and length <= self._frame_bytes_max:
                return [chunk[_HEADER_BYTES:]]  # Fast path: the chunk is exactly one frame.
        if self._partial:
            self._partial += chunk
            if len(self._partial) < self._needed:
                return []
            data = self._partial
        payloads = []
        start = 0
        end = len(data)
        self._needed = _HEADER_BYTES
        while end - start >= _HEADER_BYTES:
            (length,) = _header_at(data, start)
            if length > self._frame_bytes_max:
                raise MalformedMessage(f"a frame of {length} bytes; the limit is {self._frame_bytes_max}")
            stop = start + _HEADER_BYTES + length
            if stop > end:
                self._needed = stop - start
                break
            first = start + _HEADER_BYTES
            payloads.append(chunk[first:stop] if data is chunk else bytes(memoryview(data)[first:stop]))
            start = stop
        if data is self._partial:
            del self._partial[:start]
        elif start < end:
            self._partial += memoryview(chunk)[start:]
        return payloads
