"""Keeps the files of a trial's scripts apart. Start reading at `folders`.

In a *comparison* (`gossipd local --compare`), each owner of each way has a *mirror*: a folder that
looks like the user's files, and takes what that owner writes. In other trials, the owners share the
user's folder, and their writes are only reported.
"""
