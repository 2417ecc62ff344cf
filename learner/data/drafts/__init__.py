"""Chooses the columns of a drafted job around what it predicts, and tries them on the table."""
