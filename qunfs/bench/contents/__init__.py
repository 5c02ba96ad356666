"""What replicated contents cost, beside local contents and plain copies (docs/benchmarks-contents.md)."""
