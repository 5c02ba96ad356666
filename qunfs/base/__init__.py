"""What every layer above the protocol may use: paths, errors of the system, bounded tables, the collector."""
