"""The handlers' side of actors: their turns and their memory."""
