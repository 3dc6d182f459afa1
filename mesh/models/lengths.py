"""Finds out how an endpoint wants the limit on an answer's length to be sent.

Endpoints disagree. OpenAI's newer models reject ``max_tokens``, also behind Azure and other
gateways. Some servers reject ``max_completion_tokens``, and others silently ignore it. So under
a budget a request carries both fields, and a field is dropped only after the endpoint has
rejected the request, which costs nothing.
"""

OLD, NEW = LENGTHS = ("max_tokens", "max_completion_tokens")
Fields = tuple[str, ...]


class LengthFields:
    """What is known about the length limits of one model at one endpoint.

    Attributes:
        accepted: the fields that the endpoint accepted after it had rejected others.
        is_ignored: an answer has cost more than its limit allowed, so no budget can hold.
        rejects_usage: the endpoint rejects a request for the usage of a stream.
    """

    def __init__(self, host: str) -> None:
        self.accepted: Fields = ()
        self.is_ignored = self.rejects_usage = False
        self._is_openai = host.endswith((".openai.com", ".openai.azure.com"))

    def first(self, given: Fields, *, is_budgeted: bool) -> Fields:
        """Returns the length limit fields to send first, if the caller set the fields `given`."""
        if self.accepted:
            return self.accepted
        if self._is_openai:
            return (NEW,)
        if is_budgeted:
            return LENGTHS
        return (NEW,) if NEW in given else (OLD,)


def fields_after(rejected: Fields, complaint: str) -> Fields:
    """The fields to try after the endpoint rejected a request; none if they are not at fault."""
    if rejected == LENGTHS:
        return (OLD,)
    if rejected == (NEW,):
        return (OLD,) if NEW in complaint else ()
    # A complaint about the value of max_tokens is no reason to use a field that may be ignored.
    if NEW in complaint or (OLD in complaint and "unsupported_parameter" in complaint):
        return (NEW,)
    return ()
