"""The links, anchors and source files that the docs name exist, and so do the pages that the source names."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.support.sources import headings, python_files

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]
TREES = ("qunfs", "server", "fuse_client", "bench", "tests", "scripts", "docs")

POINTER = re.compile(
    r"""
    (?P<page> \bdocs/[\w/-]+\.md | (?<=\()[\w-]+\.md | (?<=\s)[\w-]+\.md(?=,\s+") )
    (?P<headings> ,\s+"[^"]+" (?:\s+and\s+"[^"]+")* )?
    """,
    re.VERBOSE,
)
"""A page's path, or its bare name if that is in brackets or has a heading.  Other bare names are programs' output."""

each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


@cache
def sources() -> list[Path]:
    return [*python_files(), *(path for tree in ("tests", "scripts") for path in (ROOT / tree).rglob("*.py"))]


def anchors(page: Path) -> set[str]:
    """Those that GitHub makes of the headings."""
    headings = re.findall(r"^#+ (.+)", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(page: Path) -> list[str]:
    broken = []
    for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", page.read_text()):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link)
    return broken


def missing_files(text: str) -> list[str]:
    """A Python file may be named by the end of its path, anything else from the root.  Both may be globs."""
    python = re.findall(r"(?<=[`\[])[\w/*]+\.py\b", text)
    others = re.findall(rf"`(?:\./)?((?:{'|'.join(TREES)})/[\w/.*-]+)(?<!\.py)`", text)
    missing = [name for name in python if not any(path.match(name) for path in sources())]
    return missing + [name for name in others if not any(ROOT.glob(name))]


def missing_programs(text: str) -> list[str]:
    modules = re.findall(rf"python\s+-m\s+((?:{'|'.join(TREES)})(?:\.\w+)+)", text)
    return [module for module in modules if not is_program(ROOT.joinpath(*module.split(".")))]


def is_program(path: Path) -> bool:
    return path.with_suffix(".py").exists() or (path / "__main__.py").exists()


def broken_pointers(source: str) -> list[str]:
    """Return the pointers of the form ``PAGE`` or ``PAGE, "HEADING" and "HEADING"`` that lead nowhere."""
    broken = []
    for pointer in POINTER.finditer(source):
        quoted = re.findall(r'"([^"]+)"', pointer["headings"] or "")
        cited = {" ".join(heading.lower().split()) for heading in quoted}
        pages = [page for page in PAGES if page.match(pointer["page"])]
        if not any(cited <= headings(page) for page in pages):
            broken.append(pointer[0])
    return broken


@each_page
def test_links_lead_somewhere(page: Path) -> None:
    assert broken_links(page) == []


@each_page
def test_named_files_and_programs_exist(page: Path) -> None:
    assert missing_files(page.read_text()) == []
    assert missing_programs(page.read_text()) == []


def test_pages_and_headings_that_the_source_names_exist() -> None:
    scripts = [path for path in (ROOT / "scripts").iterdir() if path.is_file()]
    texts = {path: path.read_text() for path in (*sources(), *scripts) if path != Path(__file__)}
    assert {path: broken for path, text in texts.items() if ".md" in text and (broken := broken_pointers(text))} == {}


def test_stale_pointers_are_noticed() -> None:
    sound = 'See docs/README.md (CONTRIBUTING.md, "Set\n    up" and "Commit").  It writes report.md.'
    assert broken_pointers(sound) == []
    for stale in ("docs/gone.md", 'CONTRIBUTING.md, "Gone"', 'CONTRIBUTING.md, "Commit" and "Gone"'):
        assert broken_pointers(f"See {stale}.") == [stale]
    assert broken_pointers("A rule (gone.md).") == ["gone.md"]


def test_stale_references_are_noticed(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# Rule 3.1: why\n[a](#rule-31-why) [b](page.md#gone) [c](gone.md) [d](https://example.org)")
    assert broken_links(page) == ["page.md#gone", "gone.md"]
    named = "`model/history.py` `client/history.py` `qunfs/net` `./scripts/gone`"
    assert missing_files(named) == ["client/history.py", "scripts/gone"]
    assert missing_programs("python -m tests.mutants, python -m bench.gone") == ["bench.gone"]
