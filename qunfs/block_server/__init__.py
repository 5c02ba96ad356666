"""The process beside each replica that keeps the blocks of replicated contents (docs/internals/blocks.md)."""
