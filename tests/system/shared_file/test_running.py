"""``python -m tests.system.shared_file --help`` runs it longer, and with other seeds."""

import pytest

from tests.support.programs import needs_fuse
from tests.system.shared_file.running import Plan, run

pytestmark = [pytest.mark.long, needs_fuse]


def check(plan):
    print(plan)
    counts = run(plan, print)
    assert all(counts[name] for name in ("reads checked", "appends", "files checked")), counts


@pytest.mark.full
def test_briefly():
    check(Plan(seed=1, steps=20))


@pytest.mark.parametrize(
    ("contents", "options"),
    [("replicated", ""), ("replicated", "writeback"), ("replicated", "attr_timeout=0.1"), ("local", "")],
)
def test_for_a_minute(contents, options):
    check(Plan(seed=2, minutes=1, contents=contents, options=options))
