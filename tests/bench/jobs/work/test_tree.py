import pytest

from qunfs.bench.jobs.work import tree


def test_a_tree_has_its_size_and_depends_on_the_seed_alone(tmp_path):
    for name, seed in (("a", 1), ("b", 1), ("c", 2)):
        files = tree.generate(tmp_path / name, 30, seed)
        assert len(tree.contents(tmp_path / name)) == 30
        assert sum((tmp_path / name / file).stat().st_size for file in files) == pytest.approx(405_000, abs=30)
    assert tree.contents(tmp_path / "a") == tree.contents(tmp_path / "b") != tree.contents(tmp_path / "c")
