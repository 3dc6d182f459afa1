"""The exit statuses, timeouts and texts that a worker and the process that starts it share."""

MODULE = "mesh.agent.worker"
EXIT_BAD_AGENT = 3
"""The exit status if an agent file cannot be used, so that a restart cannot help."""
EXIT_REFUSED = 4
"""The exit status if the peer has refused the worker."""
INHERITED = "fd:"
"""The prefix of a socket address that is the number of an inherited, connected descriptor."""
REPLACE_S = 60.0
"""How long a worker that replaces another may take to import its file and register."""
BEING_REPLACED = "it is being replaced already"
STILL_FINISHING = "older workers of this agent are still finishing their tasks"
"""The endings of the errors of a reload that may succeed later."""
RETIRING_LIMIT = 4
"""The most replaced processes whose handlers do not stop, per agent file or `mesh worker`."""
