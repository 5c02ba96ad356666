from tests.support.commands import default_garbage_collector
from tests.support.fake_replicas import fake_replica, made, running

__all__ = ["default_garbage_collector", "fake_replica", "made", "running"]
