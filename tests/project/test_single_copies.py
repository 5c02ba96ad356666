"""Addresses are parsed and printed, commands quoted, JSON read, and control characters escaped in one place each."""

import re

import pytest

from tests.support.sources import ROOT, python_files

HOST_PORT = "net/host_port.py"
FORMATTING = "base/formatting.py"
SHELL_PROGRAMS = ("bench/jobs/work/", "cli/completion.py")
"""These write programs for a shell to run, and not advice.  Such a shell may lack bash's $'...'."""
PATH = r"\{[\w.]*(path|directory|folder|mountpoint|file)\}"

RULES = {
    "use parse_address": (r'(rpartition|rsplit)\(":"|removeprefix\("\["\)', (HOST_PORT, "host/processes.py")),
    "use format_address": (r"host[^{}\n]*\}:\{[^{}\n]*port|%s:%d|\[\{[\w.]*host\}\]", (HOST_PORT,)),
    "use quoted, not shlex": (r"shlex\.(quote|join)|from shlex import", (FORMATTING, *SHELL_PROGRAMS)),
    "use quoted for a path": (
        rf"(: qunfs( [a-z-]+){{1,2}}|\b(mkdir|chmod|chown|rm|mv|cp|fuser|umount)( -\w+| \d+)*) {PATH}",
        ("admin/upgrade.py", *SHELL_PROGRAMS),  # The first is given its directory quoted.
    ),
    "use qunfs.base.lookups": (
        r"\.(exists|is_dir|is_file|is_symlink)\(\)|\bPath\.(exists|is_)|(?<!lookups)\.glob\(",
        ("bench/", "native.py", "fuse_client/binding/hooks_library.py"),  # setup.py runs the last two by themselves.
    ),
    "use records.load": (
        r"json\.loads?\(",
        ("base/records.py", "bench/jobs/work/programs.py"),  # The second runs without qunfs on its path.
    ),
    "declare it in QueryUpdate": (r"(get|has)attr\([\w.]*core,", ()),
    "use plain": (r"isprintable\(\).* else |unicode_escape", (FORMATTING,)),
    "use print_line or say": (r'(?<![\w.])print\(\s*(f"(?![^"\n]*plain\()|as_typed)', ("bench/",)),
}
"""Map from advice to the pattern of a copy, and to the places that may match it."""


@pytest.mark.quick
@pytest.mark.parametrize("advice", RULES)
def test_there_is_no_second_copy(advice):
    pattern, allowed = RULES[advice]
    files = {str(path.relative_to(ROOT / "qunfs")): path for path in python_files()}
    copies = [
        f"{name}: {found[0]}"
        for name, path in files.items()
        if not name.startswith(allowed) and (found := re.search(pattern, path.read_text()))
    ]
    assert not copies, advice
