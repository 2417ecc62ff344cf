"""Pictures and a page about experiments."""
