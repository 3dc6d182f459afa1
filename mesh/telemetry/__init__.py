"""Observability: reads and follows the peers' event files, and builds task timelines from them.

This code only reads what peers have written or answer, and runs in a separate process. It can be
slow, fail or be killed without affecting any peer. The exporters for OpenTelemetry and Prometheus
need the ``telemetry`` extra, and are imported only when they are used.
"""
