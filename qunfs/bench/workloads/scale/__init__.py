"""What things cost as they grow: ``qunfs bench scale``, a large directory, dump and load, a rebuild."""
