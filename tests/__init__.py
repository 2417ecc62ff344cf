"""A package, so that one called `tests` that a library has installed does not hide this folder."""
