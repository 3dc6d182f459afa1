"""The parts of a worker process, which `mesh.agent.worker` puts together."""
