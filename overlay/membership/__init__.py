"""Each peer's table of the network's members, and how signed changes of it spread."""
