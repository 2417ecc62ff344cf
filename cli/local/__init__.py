"""Starts several real daemons on this machine, for `gossipd local`, the demo and tests."""
