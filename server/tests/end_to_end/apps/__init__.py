"""Application modules that worker processes import."""
