"""Gives the control API the results of training: earlier runs, comparisons of models, and
reports.
"""
