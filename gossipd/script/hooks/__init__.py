"""Hooks into a script's optimizers and compiled graphs."""
