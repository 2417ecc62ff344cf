"""Reads and changes the state and the learning rates of a script's optimizers."""
