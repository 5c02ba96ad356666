"""The model refuses the files that it exists to find."""

import pytest

from tests.system.shared_file.model import LOG_AT, Append, Mismatch, Report, judge, record

FIRST = record(0, 0, 20)
FAILED = record(0, 1, 20)
LAST = record(0, 2, 20)
OTHER = record(1, 0, 20)
REPORTS = [
    Report(0, {range(2): bytearray(b"ab")}, [Append(20, 20, 20), Append(20, 0, 20), Append(20, 20, 20)]),
    Report(1, appends=[Append(20, 20, 20)], followed=bytearray(FIRST[:5])),
]
SLOTS = b"ab".ljust(LOG_AT, b"\0")


@pytest.mark.parametrize("left", [0, 7, 20])
def test_a_failed_append_may_leave_any_start_of_its_record(left):
    judge(SLOTS + FIRST + FAILED[:left] + OTHER + LAST, REPORTS)


WRONG = {
    "old slot": bytes(LOG_AT) + FIRST + OTHER + LAST,
    "split": SLOTS + FIRST[:9] + OTHER + FIRST[9:] + LAST,
    "lost": SLOTS + FIRST + LAST,
    "repeated": SLOTS + FIRST + OTHER + LAST + LAST,
    "overwritten": SLOTS + FIRST + OTHER + LAST + FAILED[9:],
    "followed at another offset": SLOTS + OTHER + FIRST + LAST,
}


@pytest.mark.parametrize("name", WRONG)
def test_a_wrong_file_is_noticed(name):
    with pytest.raises(Mismatch):
        judge(WRONG[name], REPORTS)
