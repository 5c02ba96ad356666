"""Batches respect both limits, and keep every item in order."""

from qunfs.base.batches import batched_by_size


def test_a_batch_ends_before_it_would_be_too_large() -> None:
    assert list(batched_by_size(["ab", "cd", "e", "fghij", "k"], len, 4)) == [["ab", "cd"], ["e"], ["fghij"], ["k"]]


def test_a_batch_ends_at_its_count() -> None:
    assert list(batched_by_size("abc", len, 10, count_max=2)) == [["a", "b"], ["c"]]


def test_no_batch_is_empty() -> None:
    assert list(batched_by_size(["abc"], len, 1)) == [["abc"]]
    assert not list(batched_by_size("", len, 1))
