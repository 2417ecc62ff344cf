"""What leaves this machine, and what it tells about single records."""
