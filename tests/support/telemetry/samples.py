"""Parses metrics in Prometheus's text format."""

from prometheus_client.parser import text_string_to_metric_families


def samples(text: str) -> dict[tuple[str, str, str], float]:
    """By name, peer, and the other label's value."""
    found = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            others = [value for key, value in sample.labels.items() if key != "peer"]
            found[sample.name, sample.labels["peer"], "".join(others)] = sample.value
    return found
