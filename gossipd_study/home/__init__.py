"""All studies of this user, in whichever data directory: listing, starting and deleting them."""
