from tests.support.reactors import bench, cluster, other_cluster

__all__ = ["bench", "cluster", "other_cluster"]
