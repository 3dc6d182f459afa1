"""What a worker process and the process that starts it agree on."""

MODULE = "mesh.agent.worker"
EXIT_BAD_AGENT = 3
"""An agent file cannot be used; starting the worker again cannot help."""
EXIT_REFUSED = 4
"""The peer would not have this worker."""
INHERITED = "fd:"
"""Starts a socket's address if it is the number of a descriptor that is connected already."""
REPLACE_S = 60.0
"""How long a worker that replaces another may take to import its file and register."""
BEING_REPLACED = "it is being replaced already"
STILL_FINISHING = "older workers of this agent are still finishing their tasks"
"""How the errors of a reload end if it can succeed later."""
RETIRING_LIMIT = 4
"""The replaced processes with handlers that do not stop, for one agent file or `mesh worker`."""
