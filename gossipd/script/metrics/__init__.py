"""Collects a script's losses and evaluations."""
