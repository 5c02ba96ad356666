import pytest

from qunfs.bench.workloads.micro import hash_tree
from qunfs.bench.workloads.micro.hash_tree import TreeAuthenticator, cheaper_from, leaf_of
from qunfs.protocol.model.authenticator import column


def test_the_model_accepts_only_what_was_issued() -> None:
    leaves = [leaf_of(obj) for obj in range(8)]
    vector, paths = TreeAuthenticator(1, 6).issue(leaves)
    ours = TreeAuthenticator(3, 6)
    mac = column(vector, 3)
    for leaf, path in zip(leaves, paths, strict=True):
        assert not ours.valid(1, leaf_of(99), path, mac)
        assert not ours.valid(2, leaf, path, mac)
        assert ours.valid(1, leaf, path, mac)


@pytest.mark.full
def test_a_tree_of_one_takes_as_many_bytes_as_today() -> None:
    assert hash_tree.tree(6, 5, 1, same=False).wire_bytes == hash_tree.today(6, 5, 1).wire_bytes == 176


def test_from_which_size_on_is_said_only_when_it_stays_so() -> None:
    said = [cheaper_from([2, 4], wins) for wins in ([False, True], [True, False], [False, False])]
    assert said == ["from k=4", "at k=2", "never"]


@pytest.mark.full
def test_both_cases_get_a_verdict(capsys: pytest.CaptureFixture[str]) -> None:
    assert hash_tree.main(["--faults", "1", "--batch-max", "4", "--repeat", "1"]) == 0
    assert capsys.readouterr().out.count("fewer bytes never") == 2
