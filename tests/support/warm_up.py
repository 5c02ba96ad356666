"""Let a fork server do the work that libraries do at their first use, so that its processes do not each repeat it."""

import ssl
import tomllib
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile

from qunfs.net.certificates import self_signed
from qunfs.net.tls import Peer, PeerDirectory, TlsIdentity, make_contexts


def _shake_hands() -> None:
    """OpenSSL builds its tables of algorithms now.  It seeds its random numbers anew in each process."""
    certificate, key = self_signed("warm-up")
    peer = Peer("server", 0)
    with NamedTemporaryFile("w", dir="/tmp") as file:  # Without a directory, ``tempfile`` would remember TMPDIR.
        print(certificate, key, sep="", file=file, flush=True)
        path = Path(file.name)
        peers = PeerDirectory({peer: ssl.PEM_cert_to_DER_cert(certificate)})
        dialling, accepting = make_contexts(TlsIdentity(peer, path, path), peers)
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    for end in (dialling.wrap_bio(back, there), accepting.wrap_bio(there, back, server_side=True)) * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def warm_up() -> None:
    _shake_hands()
    tomllib.loads('[[table]]\nnumber = 1\ntext = """\ntwo\nlines"""\n' * 20)
