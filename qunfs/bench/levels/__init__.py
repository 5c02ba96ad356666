"""What a fault level costs: workloads on healthy servers, with dead ones and with liars, the levels in turns."""
