"""Defines every message between two peers, and how it is encoded as bytes."""
