"""The check of a whole namespace compares what quorums, single replicas and a contents folder say."""
