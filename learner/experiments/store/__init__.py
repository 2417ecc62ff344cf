"""The results store: what experiments leave on disk. Start reading at `results`."""
