from tests.support.reactors import bench, cluster

__all__ = ["bench", "cluster"]
