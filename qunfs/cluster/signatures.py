"""Signatures for self-verifying data, made with the Ed25519 keys of the clients' certificates."""

from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from qunfs.cluster.model import Cluster
from qunfs.protocol.model.errors import LocalError
from qunfs.registers.limits import SIGNATURES_KEPT

_PURPOSE: Final = b"qunfs register\0"
"""In front of all that is signed.  What TLS 1.3 signs with the same keys begins with spaces."""


class Signatures:
    """Checks those of the clients that may write; with a client's name it also makes that one's."""

    def __init__(self, cluster: Cluster, name: str | None = None) -> None:
        self._name = name
        self._good: set[tuple[int, bytes, bytes]] = set()
        self.take_over(cluster)

    def take_over(self, cluster: Cluster) -> None:
        """Go by another version of the cluster.  Raises LocalError when the private key cannot be had."""
        if self._name is not None:
            self._private, self._client = _private_key(cluster, self._name), cluster.client(self._name).index
        self._prefix = _PURPOSE + cluster.identity
        self.writers = {client.index: client.certificate_der for client in cluster.clients if client.rights == "rw"}
        self._public: dict[int, object] = {}
        self.forget()

    def forget(self) -> None:
        """Check every signature anew."""
        self._good.clear()

    def sign(self, message: bytes) -> bytes:
        """This client's signature."""
        signature = self._private.sign(self._prefix + message)
        self._remember(self._client, message, signature)
        return signature

    def verifies(self, writer: int, message: bytes, signature: bytes) -> bool:
        """Whether that client may write, and has signed the message with its present key."""
        if writer not in self.writers:
            return False
        if (writer, message, signature) in self._good:
            return True
        if writer not in self._public:
            self._public[writer] = x509.load_der_x509_certificate(self.writers[writer]).public_key()
        key = self._public[writer]
        if not isinstance(key, Ed25519PublicKey):
            return False
        try:
            key.verify(signature, self._prefix + message)
        except InvalidSignature:
            return False
        self._remember(writer, message, signature)
        return True

    def _remember(self, writer: int, message: bytes, signature: bytes) -> None:
        if len(self._good) >= SIGNATURES_KEPT:
            self.forget()
        self._good.add((writer, message, signature))


def _private_key(cluster: Cluster, name: str) -> Ed25519PrivateKey:
    path = cluster.client_tls(name).key
    try:
        key = load_pem_private_key(path.read_bytes(), None)
    except (OSError, TypeError, ValueError) as error:
        raise LocalError(f"{path}: not a private key; copy it from where the cluster was made") from error
    if not isinstance(key, Ed25519PrivateKey):
        raise LocalError(f"{path}: not an Ed25519 key; make one with: qunfs client rotate {name}")
    return key
