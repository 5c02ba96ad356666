from tests.support.row_stores import small_disk

__all__ = ["small_disk"]
