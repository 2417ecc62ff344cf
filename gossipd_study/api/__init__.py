"""The study's methods of the control API. The daemon imports them at their first call."""
