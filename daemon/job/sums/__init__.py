"""Implements secure aggregation. The members agree on a group, and add up their model updates with
random masks that cancel in the sum, so that nobody sees another's update.
"""
