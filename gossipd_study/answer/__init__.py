"""A study's answer as plain data, and in words. No numpy, so every process can load it."""
