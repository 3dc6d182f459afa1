"""The schemas and converters that follow from a handler's type hints."""
