"""RPC record marking (RFC 5531, section 11), which delimits messages in a TCP stream."""

from typing import Final

from qunfs.nfsd.xdr import UNIT, DecodeError, uint

DATA_BYTES_MAX: Final = 512 * 1024
"""Maximum data size of one READ or WRITE."""
RECORD_BYTES_MAX: Final = DATA_BYTES_MAX + 4096
FRAGMENTS_MAX: Final = 4096
"""Maximum fragments in one record.  Without a limit, a client could send empty fragments forever."""
_LAST: Final = 1 << 31
"""The bit of a fragment's 4-byte header that marks the last fragment of a record.  The other bits are its length."""


def marked(message: bytes) -> bytes:
    """Frame a message as a single-fragment record, because some clients cannot reassemble fragments."""
    return uint(_LAST | len(message)) + message


class RecordDecoder:
    """Reassembles records from fragments.  It buffers only received bytes, whatever length a header announces."""

    def __init__(self) -> None:
        self._stream = bytearray()
        """The received bytes from the header of the first incomplete fragment on."""
        self._record = bytearray()
        """The data of the current record's complete fragments."""
        self._fragments = 0

    @property
    def held(self) -> int:
        """Number of bytes that have been fed but not yet returned as a record."""
        return len(self._stream) + len(self._record)

    @property
    def head(self) -> bytes:
        """The part of the incomplete record that has been received so far."""
        return bytes(self._record + self._stream[UNIT:])

    @property
    def announced(self) -> int:
        """Upper bound on the length of the incomplete record."""
        header = self._header()
        return len(self._record) + (header & ~_LAST) if header & _LAST else RECORD_BYTES_MAX

    @property
    def missing(self) -> int:
        """Number of bytes that are still needed to complete the current fragment."""
        return UNIT + (self._header() & ~_LAST) - len(self._stream)

    def _header(self) -> int:
        return int.from_bytes(self._stream[:UNIT]) if len(self._stream) >= UNIT else 0

    def feed(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        self._stream += data

    def take_untrusted(self) -> bytes | None:
        """Remove and return the next record, or None if it is incomplete.

        Raises `DecodeError` if the record is too large or has too many fragments, after which the stream is unusable.
        """
        stream = self._stream
        while len(stream) >= UNIT:
            header = int.from_bytes(stream[:UNIT])
            length = header & ~_LAST
            if len(self._record) + length > RECORD_BYTES_MAX or self._fragments >= FRAGMENTS_MAX:
                raise DecodeError(f"a record of more than {RECORD_BYTES_MAX} bytes or {FRAGMENTS_MAX} fragments")
            if len(stream) < UNIT + length:
                break
            self._record += stream[UNIT : UNIT + length]
            self._fragments += 1
            del stream[: UNIT + length]
            if header & _LAST:
                record = bytes(self._record)
                self._record = bytearray()
                self._fragments = 0
                return record
        return None
