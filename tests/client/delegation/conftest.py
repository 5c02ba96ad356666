from tests.support.delegation_harness import stage

__all__ = ["stage"]
