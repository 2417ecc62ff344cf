"""Leads a script through its turns, and hands its weights over after each."""
