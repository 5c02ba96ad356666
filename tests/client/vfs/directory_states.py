"""Made-up attributes of a directory."""

from qunfs.nfs.types import fattr3, ftype3, wcc_attr, wcc_data

D = 77


def state(ctime: int, mode: int = 0o755, obj: int = D) -> fattr3:
    return fattr3(ftype3.NF3DIR, mode, 2, 0, 0, 4096, 4096, (0, 0), 0, obj, 1, ctime, ctime)


def wcc(before: int, after: int) -> wcc_data:
    return wcc_data(wcc_attr(4096, before, before), state(after))
