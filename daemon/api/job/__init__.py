"""The control API's methods about one job: the one that a client names, or the usual one."""
