"""Finds or submits a script's run, with its config, and connects to it."""
