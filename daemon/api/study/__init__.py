"""The control API's methods about a study: its beginning, its sites and its results."""
