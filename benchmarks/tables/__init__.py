"""Invented tables, and how fast a large one is loaded."""
