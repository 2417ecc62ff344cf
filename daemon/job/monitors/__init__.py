"""Evaluates the model and watches the results of the training rounds, in order to warn about
problems, keep the best model, and decide when to stop.
"""
