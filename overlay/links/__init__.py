"""Runs the connections to other peers on Trio: dials, handshakes, rate limits and closing."""
