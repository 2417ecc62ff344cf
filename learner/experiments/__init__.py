"""Experiments that run unattended, their stored results, and loss landscapes: `gossipd lab`."""
