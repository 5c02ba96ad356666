from tests.support.fake_replicas import made

__all__ = ["made"]
