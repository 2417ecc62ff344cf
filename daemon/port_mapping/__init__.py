"""Asks a home router to forward a port to this daemon, so that other peers can connect to it.

A forwarded port is a *mapping*. `keeper` decides when one is needed, and `protocols` talks to the
router.
"""
