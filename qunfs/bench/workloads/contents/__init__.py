"""What replicated contents cost, beside local contents and plain copies (docs/reference/benchmarks.md)."""
