"""Setting up peers without an operator, for Kubernetes and Compose (docs/how-to/kubernetes.md)."""
