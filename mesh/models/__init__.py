"""Language models: any OpenAI-compatible endpoint, or a small one on this host."""
