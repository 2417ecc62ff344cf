"""A study of named sites: its totals, and the figures that its sites show each other."""
