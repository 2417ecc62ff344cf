"""A study's answer as plain data, and in words. No numpy, so every process can load it.

`stored` says what an answer has, and `in_short` sums it up in a few sentences. All sites have the
same answer. In it, None stands for a figure that is withheld or does not exist.
"""
