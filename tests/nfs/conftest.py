from tests.support.metadata import house, root

__all__ = ["house", "root"]
