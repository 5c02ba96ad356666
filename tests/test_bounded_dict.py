"""A bounded dictionary holds exactly the entries that were put last."""

from hypothesis import given
from hypothesis import strategies as st

from qunfs.bounded_dict import BoundedDict


@given(st.integers(1, 5), st.lists(st.tuples(st.integers(0, 9), st.integers())))
def test_it_holds_the_entries_that_were_put_last(capacity, puts):
    bounded = BoundedDict(capacity)
    latest = []
    for key, value in puts:
        bounded.put(key, value)
        latest = [*(entry for entry in latest if entry[0] != key), (key, value)]
        assert list(bounded.items()) == latest[-capacity:]
