"""Models: against a scripted endpoint, and a tiny one that llama.cpp really serves."""
