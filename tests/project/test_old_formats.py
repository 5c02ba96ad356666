"""Only ``qunfs/upgrade`` knows the data of earlier releases, and only ``protocol_numbers.py`` their messages."""

import re

import pytest

from tests.support.sources import ROOT, python_files

MENTION = re.compile(r"\b(earl(y|ier)|old(er)?|previous|first|former)[\s#]+(releases?|qunfs)\b", re.IGNORECASE)
ALLOWED = (
    "upgrade/",
    "protocol/model/protocol_numbers.py",
    "bench/report/json_format.py",  # It turns saved results into rows.
    "cli/upgrade.py",
    "admin/upgrade.py",
)
"""The last two are the command that replaces one release by another."""


@pytest.mark.quick
def test_no_other_module_mentions_an_earlier_release():
    sources = {str(path.relative_to(ROOT / "qunfs")): path.read_text() for path in python_files()}
    assert [name for name, text in sources.items() if MENTION.search(text) and not name.startswith(ALLOWED)] == []
