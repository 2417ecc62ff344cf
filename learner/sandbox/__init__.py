"""Confine a process that runs code from a job, with Linux's Landlock and seccomp. Free of torch."""
