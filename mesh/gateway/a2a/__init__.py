"""Serves skills as an A2A 1.0 agent, without any state; see docs/build/http-mcp-a2a.md."""

import os

# The SDK's own tracing is deprecated, and it reads this when it is first imported.
os.environ.setdefault("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")
