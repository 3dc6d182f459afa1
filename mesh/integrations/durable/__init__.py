"""Code that the framework integrations share: named steps, recorded errors, approvals and costs."""
