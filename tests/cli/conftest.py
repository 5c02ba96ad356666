from tests.support.fake_replicas import fake_replica, made, running

__all__ = ["fake_replica", "made", "running"]
