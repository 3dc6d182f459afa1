"""The routes under ``/v1``, each with its description for the OpenAPI document."""
