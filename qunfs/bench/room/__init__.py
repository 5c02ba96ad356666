"""What live and removed files take at a replica, and how long it stalls with many of them."""
