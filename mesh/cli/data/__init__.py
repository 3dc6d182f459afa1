"""The commands for shared data: the blackboard, blobs, actors, topics and decisions."""
