"""Generate a man page for each command, in man(7) format."""

import textwrap
from typing import Final

import qunfs
from qunfs.cli import mount_helper, umount_helper
from qunfs.cli.command_tree import CommandHelp, outline

_SECTIONS: Final = {"Example:": "EXAMPLES", "Exit codes:": "EXIT STATUS"}
"""Map from the opening words of a help paragraph to the man page section that it goes into."""
_VERBATIM: Final = "\b\n"
"""Click's marker for a paragraph that must not be rewrapped."""
_ESCAPES: Final = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha"}
"""The roff escapes for characters that would be read as markup, or rendered as look-alikes that a shell rejects."""


def files(top: CommandHelp) -> dict[str, str]:
    """Return the man pages, keyed by installation path relative to a ``share`` directory."""
    pages = {f"man/man1/{_title(each.path)}.1": _page(each, 1, each.path.rpartition(" ")[0]) for each in top.walk()}
    helper = _page(outline(mount_helper.app, mount_helper.NAME), 8, "qunfs mount")
    pages["man/man8/umount.fuse.qunfs.8"] = _page(outline(umount_helper.app, umount_helper.NAME), 8, "qunfs umount")
    return pages | {"man/man8/mount.qunfs.8": helper, "man/man8/mount.fuse.qunfs.8": helper}


def _page(command: CommandHelp, number: int, parent: str) -> str:
    title = _title(command.path)
    sections = {
        "NAME": [_escaped(f"{title} - {command.summary}")],
        "SYNOPSIS": [f"{_bold(command.path)} {_escaped(command.usage)}"],
        "DESCRIPTION": [],
        "COMMANDS": [_item(_reference(each.path), f"{each.summary}.") for each in command.commands],
        "ARGUMENTS": [_item(_bold(each.heading), each.text) for each in command.arguments],
        "OPTIONS": [_item(_bold(each.heading), each.text) for each in command.options],
        "EXIT STATUS": [],
        "EXAMPLES": [],
        "SEE ALSO": [_reference(parent)] if parent else [],
    }
    for paragraph in command.text.split("\n\n"):
        section, text = _paragraph(paragraph)
        sections[section] += [".PP", text] if sections[section] else [text]
    lines = [f'.TH {title.upper()} {number} "" "qunfs {qunfs.__version__}" "qunfs manual"', ".nh", ".ad l"]
    for heading, parts in sections.items():
        lines += [f".SH {heading}", *parts] if parts else []
    return "\n".join(lines) + "\n"


def _paragraph(paragraph: str) -> tuple[str, str]:
    """Return the man page section for a help paragraph, and the paragraph formatted as roff."""
    text = paragraph.removeprefix(_VERBATIM)
    start = next((start for start in _SECTIONS if text.startswith(start)), "")
    section = _SECTIONS.get(start, "DESCRIPTION")
    text = text.removeprefix(start).strip("\n")
    if paragraph.startswith(_VERBATIM):
        return section, "\n".join([".EX", *map(_escaped, textwrap.dedent(text).splitlines()), ".EE"])
    return section, _single_line(text)


def _title(path: str) -> str:
    return path.replace(" ", "-")


def _reference(path: str) -> str:
    return f"{_bold(_title(path))}(1)"


def _item(heading: str, text: str) -> str:
    return f".TP\n{heading}\n{_single_line(text)}"


def _bold(text: str) -> str:
    return rf"\fB{_escaped(text)}\fR"


def _single_line(text: str) -> str:
    return _escaped(" ".join(text.split()))


def _escaped(line: str) -> str:
    text = "".join(_ESCAPES.get(each, each) if each.isascii() else rf"\[u{ord(each):04X}]" for each in line)
    return rf"\&{text}" if text.startswith(".") else text
