"""A check of files that a program holds without having them open."""

import os
import random

from tests.support.paths import held

TEXT = random.Random(1).randbytes(5000)


def remove(path, how):
    if how == "replace":
        path.with_name("new").touch()
        path.with_name("new").replace(path)
    elif how == "while open":
        with path.open():
            path.unlink()
    else:
        path.unlink()


def check_held(path, how):
    with held(path, os.O_PATH) as fd:
        remove(path, how)
        again = f"/proc/self/fd/{fd}"
        assert (os.fstat(fd).st_nlink, os.fstat(fd).st_size) == (0, len(TEXT))
        with open(again, "ab") as file:
            file.write(b"more")
        os.chmod(again, 0o600)
        with open(again, "rb") as file:
            assert file.read() == TEXT + b"more"
