"""The command ``qunfs nfs`` of any release, and calls to it over TCP."""

import contextlib
import re
import socket
import subprocess

from tests.support.nfs_caller import Caller, ok, result_in
from tests.support.programs import TIMEOUT_S
from tests.support.rfc1813 import words

EXPORT = "/ 127.0.0.1(rw,insecure,no_root_squash)"


@contextlib.contextmanager
def nfs_server(qunfs, directory, client, **how):
    """Runs ``qunfs nfs``; a function that calls a procedure there as root."""
    command = [*qunfs, "nfs", directory, "--client", client, "--listen", "127.0.0.1:0", "--export", EXPORT]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **how) as server:
        try:
            port = next(int(found[1]) for line in server.stdout if (found := re.search(r"port=(\d+)", line)))
            with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as link, link.makefile("rb") as replies:

                def call(name, *arguments):
                    message = Caller(None).message(name, *arguments)
                    link.sendall(words(1 << 31 | len(message)) + message)
                    return ok(result_in(replies.read(int.from_bytes(replies.read(4)) ^ 1 << 31), name))

                yield call
        finally:
            server.terminate()
