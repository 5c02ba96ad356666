"""Deterministic encryption of blocks: equal blocks stay equal, and a server learns only their sizes.

An encrypted (*sealed*) block is a *salt*, which is a keyed hash of the plaintext, followed by the AES-256-GCM
ciphertext under a key derived from the salt.  So no key ever encrypts two different blocks, and the nonce can be
constant.  Each volume has its own key for salts, so equal blocks in different volumes get different names.
"""

import errno
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
_SALT_BYTES: Final = 16
_NONCE: Final = bytes(12)


class Damaged(OSError):
    """A file's root refers to a block that no correct client would have written."""

    def __init__(self, what: str) -> None:
        super().__init__(errno.EIO, f"{what}: whoever wrote the file last has damaged it; restore or remove it")


class ContentsCipher:
    """The cipher for blocks, keyed with the contents key that the clients share."""

    def __init__(self, key: bytes) -> None:
        self._for_salts = [blake3(key, derive_key_context="qunfs blocks 1 salts").digest()]
        """The keys for salts, of which the last is in use.  An empty one stands for a new key for each block."""
        self._for_keys = blake3(key, derive_key_context="qunfs blocks 1 keys").digest()

    @contextmanager
    def unlike_earlier_blocks(self, *, or_each_other: bool = False) -> Iterator[None]:
        """Use new salts during the ``with`` block, so that its encrypted blocks differ from all made outside it.

        With ``or_each_other``, even equal plaintexts within the ``with`` block get different salts.  Any client can
        still decrypt these blocks, because each contains its salt.
        """
        key = b"" if or_each_other else secrets.token_bytes(KEY_BYTES)
        self._for_salts.append(key)
        try:
            yield
        finally:
            self._for_salts.remove(key)

    def seal(self, plain: bytes, volume: int = 0) -> bytes:
        """Encrypt a block of a file in ``volume`` into the form that servers store."""
        key = self._for_salts[-1] or secrets.token_bytes(KEY_BYTES)
        if volume:
            key = blake3(key + volume.to_bytes(8), derive_key_context="qunfs blocks 1 volume salts").digest()
        salt = blake3(plain, key=key).digest(_SALT_BYTES)
        return salt + self._cipher(salt).encrypt(_NONCE, plain, None)

    def open(self, sealed: bytes | memoryview) -> bytes:
        """Decrypt a block.  Raise Damaged if it fails authentication."""
        view = memoryview(sealed)
        try:
            return self._cipher(bytes(view[:_SALT_BYTES])).decrypt(_NONCE, view[_SALT_BYTES:], None)
        except InvalidTag:
            raise Damaged("a block is not encrypted with this cluster's key") from None

    def _cipher(self, salt: bytes) -> AESGCM:
        return AESGCM(blake3(salt, key=self._for_keys).digest())
