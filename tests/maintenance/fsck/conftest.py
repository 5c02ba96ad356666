from tests.support.damage import bench, tree

__all__ = ["bench", "tree"]
