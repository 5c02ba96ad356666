"""Apply a change to the text of cluster.toml, keeping the user's comments, layout and encoding.

The text is split into one section for each table, and tomlkit edits those whose values change.  Given the whole file,
tomlkit would attach the comment above a table to the previous table, and would be slow with thousands of clients.

A change to an inline table or a dotted key rewrites the whole file in the standard layout.  That moves the comments to
the end, and drops unknown keys.
"""

import contextlib
import json
import re
import tomllib
from collections import Counter
from collections.abc import MutableMapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final

import tomlkit
from tomlkit.exceptions import TOMLKitError

from qunfs.cluster.file import parse, text_of
from qunfs.cluster.lenient_toml import editable, encoded_like
from qunfs.cluster.model import FILE_NAME, Cluster
from qunfs.cluster.tables import is_note, usual_key
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_TOKEN: Final = re.compile(
    r'''"""(?:\\.|[^\\])*?"{3,5}|'{3}.*?'{3,5}|"(?:\\.|[^"\\])*"|'[^']*'|#[^\n]*|[][{}\n]''', re.DOTALL
)
"""Strings, comments, brackets and line ends, which suffice to find where a statement of valid TOML ends."""
_OPTIONAL_TABLES: Final = ("times", "snapshots")
"""TOML tables that qunfs writes only while one of their settings differs from its default."""

_Key = tuple[str | int, ...]
"""A table's identity, which stays the same across versions of the file."""


@dataclass
class _TomlSection:
    """The text of one TOML table.  ``lead`` holds the comments and blank lines above its header.

    The top-level section has no header, and the comments at the end of the file form a section with only a ``lead``.
    """

    lead: str = ""
    header: str = ""
    body: str = ""
    subtables: str = ""
    """User-defined tables below a server or client, such as ``[client.notes]``.  TOML attaches them by position."""

    def __str__(self) -> str:
        return self.lead + self.header + self.body + self.subtables

    @cached_property
    def values(self) -> dict[str, Any]:
        return tomllib.loads(self.body)

    @property
    def name(self) -> str:
        return ".".join(usual_key(part.strip("[]\"' \t\n")) for part in self.header.partition("#")[0].split("."))


def edited(saved: bytes, old: Cluster, new: Cluster) -> bytes:
    """Return the file ``saved``, which describes ``old``, changed to describe ``new``."""
    text = editable(saved)
    before = text_of(old)
    after = text_of(new)
    if text == before:
        return encoded_like(saved, after)
    with contextlib.suppress(LocalError, TOMLKitError, ValueError):
        result = encoded_like(saved, _merge(_sections(text, old), _sections(before, old), _sections(after, new)))
        if text_of(parse(new.directory / FILE_NAME, result)) == after:
            return result
    # An unusual layout, such as clients in inline tables, must neither block a change nor alter its meaning.
    comments = _comments_lost(text, before)
    return encoded_like(saved, after + (comments and f"\n# Comments from version {old.version}:\n{comments}"))


def _statements(text: str) -> list[str]:
    """Split TOML into lines, keeping a multi-line value in one piece."""
    statements = []
    start = 0
    depth = 0
    for token in _TOKEN.finditer(text):
        if token[0] in ("[", "{"):
            depth += 1
        elif token[0] in ("]", "}"):
            depth -= 1
        elif token[0] == "\n" and not depth:
            statements.append(text[start : token.end()])
            start = token.end()
    return statements


def _comments_lost(text: str, kept: str) -> str:
    """Return the comments that are in ``text`` but not in ``kept``, one per line."""
    remaining = Counter(_TOKEN.findall(kept))
    lines = []
    for token in _TOKEN.findall(text):
        remaining[token] -= 1
        if token.startswith("#") and remaining[token] < 0:
            lines.append(f"{token}\n")
    return "".join(lines)


def _sections(text: str, cluster: Cluster) -> dict[_Key, _TomlSection]:
    """Split a file into one section per table.

    Comments between two tables belong to the first table up to a blank line, and otherwise to the second.
    """
    sections = [_TomlSection()]
    gap: list[str] = []
    for statement in (*_statements(text), "\n", ""):
        if not statement or statement.lstrip().startswith("["):
            blank = next((at for at, line in enumerate(gap) if line.isspace()), 0)
            sections[-1].body += "".join(gap[:blank])
            sections.append(_TomlSection("".join(gap[blank:]), statement))
            gap = []
        elif statement.isspace() or statement.lstrip().startswith("#"):
            gap.append(statement)
        else:
            sections[-1].body += "".join(gap) + statement
            gap = []
    sections[-1].lead = sections[-1].lead.removesuffix("\n")  # Remove the blank line that was appended above.
    keyed: dict[_Key, _TomlSection] = {}
    for place, section in enumerate(sections[:-1]):
        previous = next(reversed(keyed.values()), _TomlSection())
        if previous.header.lstrip().startswith("[[") and section.name.startswith(f"{previous.name}."):
            previous.subtables += str(section)
            continue
        key = _key_of(section, cluster)
        keyed[("other", place) if key in keyed else key] = section
    return keyed | {("", "end"): sections[-1]}


def _key_of(section: _TomlSection, cluster: Cluster) -> _Key:
    """Return a table's identity.  Members are told apart by their index, since their position may change."""
    index = [str(value) for key, value in section.values.items() if usual_key(key) == "index"]
    if section.name in ("server", "resize.server"):  # A new server of a resize keeps its comments afterwards.
        return "server", cluster.sets()[0 if section.name == "server" else -1].server_set, *index
    if section.name in ("client", "resize.key"):
        return section.name, *index
    return (section.name,)


def _merge(user: dict[_Key, _TomlSection], old: dict[_Key, _TomlSection], new: dict[_Key, _TomlSection]) -> str:
    """Return the user's cluster.toml, with the differences between the generated ``old`` and ``new`` applied to it.

    Tables keep the user's order.  One that is new, or that a finished resize turns from ``[[resize.server]]`` into
    ``[[server]]``, is appended to the ``anchor``: the last table before it in ``new`` that stays where it is.
    """
    texts = {key: str(section) for key, section in user.items()}
    anchor: _Key = ("",)
    for key, wanted in new.items():
        if key in user:
            section = _update(user[key], old.get(key, _TomlSection()), wanted)
            if section.name == wanted.name:
                anchor = key
                texts[key] = str(section)
            else:
                header = wanted.header.rstrip() + re.sub(r"^.*?\]\]", "", section.header)
                texts[anchor] += str(replace(section, header=header))
                texts[key] = ""
        elif key not in old:
            texts[anchor] += str(wanted)
    # Of a table that is no longer generated, keep what the user has added to it.
    for key in (old.keys() - new.keys()) & user.keys():
        if old[key].name in _OPTIONAL_TABLES:
            section = _update(user[key], old[key], _TomlSection())
            texts[key] = "" if str(section).strip() == old[key].header.strip() else str(section)
        else:
            texts[key] = _remains_of(user[key], old[key])
    return "".join(texts.values())


def _remains_of(section: _TomlSection, generated: _TomlSection) -> str:
    """Return the comments of a removed table, labelled so that they are not mistaken for a neighbouring table's."""
    detached, blank, attached = section.lead.rpartition("\n\n")
    comments = _comments_lost(attached + section.header + section.body, str(generated))
    comments += "".join(f"# {line}\n" for line in section.subtables.split("\n") if line)
    values = generated.values
    if "host" in values:
        which = f"{values['index']} at {format_address(values['host'], values['port'])}"
    else:
        which = values.get("name", "")
    label = f"{generated.name} {which}".strip()
    return detached + blank[:1] + (comments and f"\n# Comments on the removed {label}:\n{comments}\n")


def _update(section: _TomlSection, old: _TomlSection, new: _TomlSection) -> _TomlSection:
    """Apply the differences between the generated sections ``old`` and ``new`` to the user's ``section``."""
    changed = [key for key in new.values | old.values if old.values.get(key) != new.values.get(key)]
    if not changed:
        return section
    document = tomlkit.parse(section.body)
    added = ""
    for key in changed:
        spelled = _spelling_in(document, key)
        if spelled and is_note(key, section.values[spelled]) and key != "contents":
            # The user's annotation has the name of the setting, so it becomes a comment.
            added += f"# {spelled} = {section.values[spelled]!r}\n"
            del document[spelled]
            spelled = None
        if spelled:
            _assign(document, spelled, new.values.get(key))
        elif key in new.values:
            added += _generated_lines(new, key)
    body = document.as_string()
    return replace(section, body=body + _comments_lost(section.body, body) + added)


def _spelling_in(table: MutableMapping[str, Any], key: str) -> str | None:
    """Return a key as the user has spelled it in a table, or None if the table lacks it."""
    if key in table:
        return key
    return next((spelling for spelling in table if usual_key(spelling) == key), None)


def _assign(table: MutableMapping[str, Any], key: str, value: object) -> None:
    """Set a key in a table, or delete the key if ``value`` is None."""
    if value is None:
        del table[key]
    elif isinstance(value, list) and "\n" in table[key].as_string():
        table[key] = tomlkit.value(_array_like(table[key].as_string(), value))
    elif isinstance(value, str) and "\n" in value:
        table[key] = tomlkit.value(f'"""\n{value}"""')
    else:
        table[key] = value


def _array_like(written: str, entries: list[object]) -> str:
    """Format an array with one entry per line, keeping the comments of the entries that were already in ``written``.

    Editing the array in place is not safe: tomlkit 0.15 can produce invalid TOML when it inserts after a comment.
    """
    first, *lines = written.split("\n")
    kept = {}
    above = ""
    for line in lines:
        code = line.partition("#")[0].rstrip(", \t")
        if code:
            beside = re.sub(r"^\s*,", "", line[len(code) :])
            kept[code.strip()] = f"{above}{code},{beside}\n"
        above = "" if code else f"{above}{line}\n"
    opening = first if first.partition("#")[0].strip() == "[" else "["
    return f"{opening}\n" + "".join(kept.pop(entry, f"    {entry},\n") for entry in map(json.dumps, entries)) + "]"


def _generated_lines(section: _TomlSection, key: str) -> str:
    """Return the statement that sets a key, with the comments above it."""
    lines = ""
    for statement in _statements(section.body):
        if statement.startswith(f"{key} ="):
            return lines + statement
        lines = lines + statement if statement.startswith("#") else ""
    raise KeyError(key)
