"""Runs a script as a simulated peer."""
