"""These mutants break the rules by which a team runs a cluster."""
