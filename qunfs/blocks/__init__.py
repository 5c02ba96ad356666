"""Replicated contents: a file's bytes as encrypted blocks that are named by their hashes (blocks.md)."""
