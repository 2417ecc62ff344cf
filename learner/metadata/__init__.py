"""Metadata of models and checkpoints, which the daemon can read without importing torch."""
