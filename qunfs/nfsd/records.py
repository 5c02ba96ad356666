"""Record marking (RFC 5531, section 11): where messages begin and end in a stream."""

from typing import Final

from qunfs.nfsd.xdr import UNIT, Garbage, uint

DATA_BYTES_MAX: Final = 512 * 1024
"""Of one READ or WRITE."""
RECORD_BYTES_MAX: Final = DATA_BYTES_MAX + 4096
FRAGMENTS_MAX: Final = 4096
"""Of one record; without a bound, empty ones could go on for ever."""
_LAST: Final = 1 << 31


def marked(message: bytes) -> bytes:
    """A record of one fragment: some clients cannot join several."""
    return uint(_LAST | len(message)) + message


class RecordDecoder:
    """Joins fragments.  It holds only bytes that have come, whatever a header announces."""

    def __init__(self) -> None:
        self._stream = bytearray()
        self._record = bytearray()
        self._fragments = 0

    @property
    def held(self) -> int:
        """Bytes that have been fed and not taken."""
        return len(self._stream) + len(self._record)

    @property
    def head(self) -> bytes:
        """What has come of a record that could not be taken."""
        return bytes(self._record + self._stream[UNIT:])

    @property
    def announced(self) -> int:
        """How long that record is at most."""
        header = self._header()
        return len(self._record) + (header & ~_LAST) if header & _LAST else RECORD_BYTES_MAX

    @property
    def missing(self) -> int:
        """Bytes of it that are certain to come yet."""
        return UNIT + (self._header() & ~_LAST) - len(self._stream)

    def _header(self) -> int:
        return int.from_bytes(self._stream[:UNIT]) if len(self._stream) >= UNIT else 0

    def feed(self, data: bytes) -> None:
        """Add what has come."""
        self._stream += data

    def take_untrusted(self) -> bytes | None:
        """The next record, if it is complete.  Raises Garbage, after which the stream is of no use."""
        stream = self._stream
        while len(stream) >= UNIT:
            header = int.from_bytes(stream[:UNIT])
            length = header & ~_LAST
            if len(self._record) + length > RECORD_BYTES_MAX or self._fragments >= FRAGMENTS_MAX:
                raise Garbage(f"a record of more than {RECORD_BYTES_MAX} bytes or {FRAGMENTS_MAX} fragments")
            if len(stream) < UNIT + length:
                break
            self._record += stream[UNIT : UNIT + length]
            self._fragments += 1
            del stream[: UNIT + length]
            if header & _LAST:
                record, self._record, self._fragments = bytes(self._record), bytearray(), 0
                return record
        return None
