"""Upkeep looks after replicated contents, and tells other machines how that went (docs/guides/contents.md)."""
