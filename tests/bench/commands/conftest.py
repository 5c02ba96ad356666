from tests.support.commands import default_garbage_collector

__all__ = ["default_garbage_collector"]
