"""The arithmetic of compressed exchanges, compiled by numba.

Start reading at `loops`. A *kernel* is a compiled loop over one *block*: a range of one tensor that
fits the CPU's cache. A *chunk* is the consecutive blocks that one thread works on.

Rules kept here:
- numba is imported only through `loading`, when a learner first needs a kernel;
- all processors and numbers of threads give the same bits. No operation is fused or reordered, and
  blocks and chunks follow from the tensors' sizes alone;
- a kernel checks no index. Its caller checks whatever has come from a peer or a checkpoint.
"""
