"""What the frameworks' integrations share: steps by name, errors on record, approvals, metering."""
