"""Builds the signed *record* of a training run, which says which peers made its model, and copies
that record into exported model files. This package does not use Trio.
"""
