from tests.support.damage import tree
from tests.support.dumps import bench

__all__ = ["bench", "tree"]
