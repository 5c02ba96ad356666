"""The examples in the guides' ``console`` blocks, and the comparison of their output with what the guides quote."""

import re

from tests.support.private_network import GUIDES

_EXAMPLE = re.compile(r"^(admin|server\d)# (.*\n(?:> .*\n)*)((?:(?!```|admin# |server\d# ).*\n)*)", re.MULTILINE)
"""Matches the host, the command with its further lines, and the output."""
_VARYING = re.compile(r'\d (bytes|[kMGT]i?B)|filesystem="\w+"|time-out|unreachable|SHA-256 \S+')
"""Matches what varies besides figures: their units, the cluster's identity, how a lost host is noticed, and hashes."""


def examples(page: str, heading: str | None = None) -> list[tuple[str, str, str]]:
    """Return the host, command and quoted output of each example in a guide or one of its sections."""
    section = (GUIDES / page).read_text()
    if heading is not None:
        section = section.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = _EXAMPLE.findall(section)
    assert found
    return [(host, command.replace("\n> ", "\n"), shown) for host, command, shown in found]


def is_as_shown(output: str, shown: str) -> bool:
    return exits_in(output) == exits_in(shown) and _words_in(shown) <= _words_in(output)


def exits_in(output: str) -> list[str]:
    return re.findall(r"^exit \d+$", output, re.MULTILINE)


def _words_in(output: str) -> set[str]:
    return set(re.findall(r"[a-zA-Z]+|[^\x00-\x7f]", _VARYING.sub("", output)))
