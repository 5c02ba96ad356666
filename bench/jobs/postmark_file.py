"""Read and check a user's PostMark configuration file.

PostMark silently ignores or misreads lines that look right to a person.  So each line is *tidied*: its comment and
extra white space are removed.  PostMark is then given the line both tidied and as it stands in the file, and its
``show`` command reveals whether the two have the same effect.
"""

import re
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.formatting import plain
from qunfs.base.text_files import decode
from qunfs.bench.jobs.postmark_program import TRANSACTIONS_MIN, find_program
from qunfs.protocol.model.errors import LocalError

_BYTES_MAX: Final = 1 << 16
_LEFT_OUT: Final = ("set location", "set report", "show", "help")
"""Lines that do not describe the workload.  The benchmark needs its own location, and the verbose report."""
_NUMBER: Final = r" [-+]?[0-9]{1,10}"
_SETTING: Final = re.compile(
    rf"set ((number|seed|transactions|subdirectories|read|write|bias read|bias create|size({_NUMBER})?){_NUMBER}"
    "|buffering (true|false))"
)
"""The settings that PostMark reads correctly.  It silently cuts off a name or number at an unexpected character."""
_LINE_BYTES_MAX: Final = 250
_NUMBER_MAX: Final = 2**31 - 1


class UserFile(NamedTuple):
    """The commands that configure a run, and its numbers of files and transactions."""

    settings: list[str]
    size: tuple[int, int]


class _Reply(NamedTuple):
    """What PostMark says about a line, and the configuration that it shows afterwards."""

    complaint: str
    shown: str


def read(path: Path) -> UserFile:
    """Return what a file sets before its run.  Raises LocalError with the first line that PostMark rejects."""
    data = _bytes_of(path)
    settings = dict[int, str]()
    has_run = False
    for number, line in _lines(data):
        verb = line.partition(" ")[0]
        if verb == "run" and has_run:
            raise LocalError(f"{path}, line {number}: a second run; give each run its own file, or use --repeat")
        has_run |= verb == "run"
        if line and not has_run and not line.startswith(_LEFT_OUT):
            if verb != "set":
                raise LocalError(f'{path}, line {number}: {line[:60]!r} is no "set" command; replace or remove it')
            settings[number] = line
    if difference := _check(path, data, settings):
        print(plain(f"warning: {difference}; it is applied here as it is written"), file=sys.stderr)
    *_, configuration = _replies([b"#", *map(str.encode, settings.values())])
    shown = re.search(r"number of files is (\d+)\nTransactions: (\d+)", configuration.shown)
    if shown is None or int(shown[2]) < TRANSACTIONS_MIN:
        raise LocalError(f"{path}: PostMark needs at least one file and {TRANSACTIONS_MIN} transactions")
    return UserFile([*settings.values()], (int(shown[1]), int(shown[2])))


def require_plain_numbers(path: Path) -> None:
    """Raise LocalError with the first setting that PostMark would misread or ignore, if it were given the file."""
    data = _bytes_of(path)
    settings = {
        number: line for number, line in _lines(data) if line[:3].lower() == "set" and not line.startswith(_LEFT_OUT)
    }
    if difference := _check(path, data, settings):
        raise LocalError(f"{difference}; write it as ASCII with single spaces, no indentation, comment or CR")


def _check(path: Path, data: bytes, settings: Mapping[int, str]) -> str | None:
    """Return a message about the first line whose tidied and original forms have different effects, or None.

    ``data`` is the file's contents, and ``settings`` maps line numbers to tidied lines.  Raises LocalError for a line
    that is wrong even when it is tidied.
    """
    for number, line in settings.items():
        values = [int(word) for word in re.findall(_NUMBER, line)]
        if not _SETTING.fullmatch(line) or values != sorted(values) or any(abs(one) > _NUMBER_MAX for one in values):
            remedy = f"write a setting's name, then true, false or rising numbers up to {_NUMBER_MAX} in plain digits"
            raise LocalError(f"{path}, line {number}: PostMark would misread {line[:60]!r}; {remedy}")
    in_file = dict(enumerate(data.split(b"\n"), 1))
    # Replace a line that does not begin with "set " by a comment.  PostMark would not take it for a setting, and must
    # not run any other command here.
    raw = [in_file[number] if in_file.get(number, b"").startswith(b"set ") else b"#" for number in settings]
    replies = zip(settings.items(), _replies(map(str.encode, settings.values())), _replies(raw), strict=False)
    differences = []
    for (number, line), tidied, untidied in replies:
        if tidied.complaint:
            raise LocalError(f"{path}, line {number}: PostMark rejects {line[:60]!r} ({tidied.complaint}); correct it")
        if tidied.shown != untidied.shown:
            differences.append(f"{path}, line {number}: PostMark itself would not read this as {line!r}")
    return next(iter(differences), None)


def _replies(lines: Iterable[bytes]) -> list[_Reply]:
    """Give the lines to PostMark, and return its reply to each.

    Each line is followed by ``show``.  The output is split at PostMark's prompt, so its pieces alternate between the
    response to a line and the configuration after that line.
    """
    script = b"".join(line[:_LINE_BYTES_MAX] + b"\nshow\n" for line in lines) + b"quit\n"
    ended = subprocess.run([find_program()], input=script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, cwd="/")
    _, *replies = ended.stdout.decode(errors="replace").split("pm>")
    return [_Reply(complaint.strip(), shown) for complaint, shown in zip(replies[::2], replies[1::2], strict=False)]


def _lines(data: bytes) -> Iterator[tuple[int, str]]:
    """Yield the lines up to "quit" with their numbers, without comments."""
    for number, text in enumerate(decode(data).text.splitlines(), 1):
        line = " ".join(text.partition("#")[0].split())
        if line.partition(" ")[0] == "quit":
            return
        yield number, line


def _bytes_of(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; name a PostMark file") from error
    if not data.strip() or len(data) > _BYTES_MAX:
        raise LocalError(f"{path}: it is empty, or larger than {_BYTES_MAX >> 10} KiB; name a PostMark file")
    return data
