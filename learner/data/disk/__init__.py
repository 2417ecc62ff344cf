"""Samples in arrays and on disk: image folders, npz files, torch Datasets. Limits for
the readers of archives and binary files."""
