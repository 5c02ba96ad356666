"""Read a user's PostMark file.  PostMark itself judges the settings."""

import codecs
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.bench.workloads.postmark.postmark import TRANSACTIONS_MIN, find_program
from qunfs.protocol.model.errors import LocalError

_BYTES_MAX: Final = 1 << 16
_LEFT_OUT: Final = ("set location", "set report", "show", "help")
"""Lines that do not describe the workload.  The benchmark needs its own location, and the verbose report."""
_MISREAD: Final = re.compile(r"(?![-+]?\d{1,10}$).*\d.*|[kmgt](i?b)?", re.IGNORECASE)
"""Matches a unit, or a number that PostMark would silently cut off at its first other character."""
_NUMBER_MAX: Final = 2**31 - 1


class UserFile(NamedTuple):
    """The commands that configure a run, and its numbers of files and transactions."""

    settings: list[str]
    size: tuple[int, int]


def read(path: Path) -> UserFile:
    """Return what a file sets before its run.  Raises LocalError with the first line that PostMark rejects."""
    require_plain_numbers(path)
    settings, has_run = dict[int, str](), False
    for number, line in _lines(path):
        if (verb := line.partition(" ")[0]) == "run" and has_run:
            raise LocalError(f"{path}, line {number}: a second run; give each run its own file, or use --repeat")
        has_run |= verb == "run"
        if line and not has_run and not line.startswith(_LEFT_OUT):
            if verb != "set":
                raise LocalError(f'{path}, line {number}: {line[:60]!r} is no "set" command; replace or remove it')
            settings[number] = line
    script = "".join(f"{line}\n" for line in (*settings.values(), "show", "quit")).encode()
    ended = subprocess.run([find_program()], input=script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, cwd="/")
    _, *replies = (output := ended.stdout.decode(errors="replace")).split("pm>")
    for (number, line), reply in zip(settings.items(), replies, strict=False):
        if reply.strip():
            raise LocalError(f"{path}, line {number}: PostMark rejects {line[:60]!r} ({reply.strip()}); correct it")
    shown = re.search(r"number of files is (\d+)\nTransactions: (\d+)", output)
    if shown is None or int(shown[2]) < TRANSACTIONS_MIN:
        raise LocalError(f"{path}: PostMark needs at least one file and {TRANSACTIONS_MIN} transactions")
    return UserFile([*settings.values()], (int(shown[1]), int(shown[2])))


def require_plain_numbers(path: Path) -> None:
    """Raise LocalError with the first line whose number PostMark would misread, such as "1k" or "1,000"."""
    for number, line in _lines(path):
        if line.startswith("set ") and not line.startswith(_LEFT_OUT):
            words = line.split()[2:]
            numbers = [int(word) for word in words if re.fullmatch(r"[-+]?\d{1,10}", word)]
            has_too_many = len(numbers) > (2 if line.startswith("set size") else 1)
            if any(map(_MISREAD.fullmatch, words)) or has_too_many or any(abs(one) > _NUMBER_MAX for one in numbers):
                remedy = f"write whole numbers up to {_NUMBER_MAX}, without units or separators"
                raise LocalError(f"{path}, line {number}: PostMark would misread {line[:60]!r}; {remedy}")


def _lines(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the lines up to "quit" with their numbers, without comments."""
    for number, text in enumerate(_text_of(path).splitlines(), 1):
        if (line := " ".join(text.partition("#")[0].split())).partition(" ")[0] == "quit":
            return
        yield number, line


def _text_of(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; name a PostMark file") from error
    if not data.strip() or len(data) > _BYTES_MAX:
        raise LocalError(f"{path}: it is empty, or larger than {_BYTES_MAX >> 10} KiB; name a PostMark file")
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_wide else "utf-8-sig", "replace")
