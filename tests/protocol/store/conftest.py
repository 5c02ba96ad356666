from tests.support.row_stores import medium, medium_of, rows, small_disk

__all__ = ["medium", "medium_of", "rows", "small_disk"]
