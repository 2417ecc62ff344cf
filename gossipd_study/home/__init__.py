"""All studies of this user, in whichever data directory: listing, starting and deleting them.

Start reading at `studies`. A directory whose daemon does not run is *stopped*. A reader
(`daemon.reader`) then answers calls in the daemon's place.
"""
