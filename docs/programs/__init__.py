"""The programs that write the reference, and that renew the manual's outputs and pictures."""
