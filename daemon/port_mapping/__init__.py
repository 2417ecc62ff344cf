"""Asks a home router to forward a port to this daemon, so that other peers can connect to it."""
