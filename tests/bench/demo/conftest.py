from tests.support.commands import default_garbage_collector
from tests.support.fake_replicas import made

__all__ = ["default_garbage_collector", "made"]
