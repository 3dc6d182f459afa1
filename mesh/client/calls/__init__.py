"""The client's methods by subject. `mesh.client.async_calls` puts them together."""
