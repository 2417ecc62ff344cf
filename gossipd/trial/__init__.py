"""The files of a *trial*, in which several owners run one script on one machine.

In a comparison, each owner of each way has a *mirror*: a folder that looks like the user's files,
and takes what that owner writes. In other trials they share the folder, and only report writes.
"""
