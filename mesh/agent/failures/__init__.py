"""Describes and classifies the errors that handlers raise or receive."""
