"""Evaluate the model, and watch the rounds' results: warnings, the best model, when to stop."""
