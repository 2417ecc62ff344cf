"""The sandbox for code that came with a job, from another peer. It imports no torch.

To *confine* a process is to put it into the sandbox. Start reading at `confinement`, which combines
Linux's Landlock (`landlock`, `readable`) with a seccomp filter (`seccomp`), and passes on only some
`variables`. `file_changes` uses such a filter for another purpose: to see what the scripts of a
comparison write.
"""
