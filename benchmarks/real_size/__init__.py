"""What a compressed exchange costs with 10 to 100 million weights."""
