"""Manages the daemon's child processes that compute: the *learner*, which holds the model and runs
PyTorch, and the user's own training script.
"""
