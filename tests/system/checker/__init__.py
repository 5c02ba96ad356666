"""Programs on three mounts, faults, and a model of what the programs may be told."""
