"""The settings about Byzantine peers: robust rules against them, and attacks for tests."""
