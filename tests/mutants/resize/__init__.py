"""These mutants break the rules of a resize."""
