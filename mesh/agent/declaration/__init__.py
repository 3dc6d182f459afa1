"""What authors declare: agents, skills, actors, subscriptions and prices."""
