from qunfs.bench.cells.mount_latencies import bound_us, buckets_of


def test_a_bound_is_the_first_bucket_that_holds_the_share():
    counts = {"0.001": 50, "0.01": 99, "1.0": 100, "+Inf": 100}
    lines = [f'qunfs_client_operation_seconds_bucket{{le="{le}"}} {count}' for le, count in counts.items()]
    within = buckets_of("\n".join(lines))
    assert (bound_us(within, 0.99), bound_us(within, 1.0)) == (10_000, 1_000_000)
    within[float("inf")] += 1
    assert bound_us(within, 1.0) is None
