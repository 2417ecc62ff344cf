"""Encodes whole messages, and mixes them with those of neighbours."""
