"""A scan goes through all objects of a cluster, by their names and by what each replica holds."""
