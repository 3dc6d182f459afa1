"""Topics: logs of events, which subscriptions turn into tasks. See docs/design/reactions.md#topics.

log.py            a topic's events and their ids, as rows
subscription.py   a subscription's cursor, and the events that wait behind their keys
led_topics.py     the topics of the partitions that a peer leads, and who subscribes to them
deliveries.py     turning events into tasks
retention.py      deleting old events
requests.py       publishing, listing and administration
"""
