"""Setting up peers without an operator, for Kubernetes and Compose (docs/operate/kubernetes.md)."""
