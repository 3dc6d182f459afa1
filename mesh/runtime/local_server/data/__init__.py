"""Serves the requests about the blackboard, blobs, actors, topics, ballots and registers."""
