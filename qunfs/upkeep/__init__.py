"""Looking after replicated contents, and what clients tell each other of it (docs/guides/contents.md)."""
