"""Recovers a mesh whose stores were copied or restored."""
