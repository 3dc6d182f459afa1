"""A scripted model for OpenAI's Agents SDK."""

import json

from agents import Model, ModelResponse, Usage
from openai.types.responses import Response


class Calling(Model):
    """Makes its calls at once, and then says what they gave."""

    def __init__(self, *calls):
        self.calls = {f"{call[0]}{number}": call for number, call in enumerate(calls)}
        self.asked = 0

    async def get_response(self, input, **_):
        self.asked += 1
        told = [each for each in input if "output" in each and each["call_id"] in self.calls]
        output = [
            {"type": "function_call", "call_id": id, "name": name, "arguments": json.dumps(given)}
            for id, (name, given) in self.calls.items()
        ]
        if told or not output:
            text = {"type": "output_text", "text": " ".join(each["output"] for each in told)}
            output = [{"type": "message", "id": "m", "role": "assistant", "content": [text]}]
        return ModelResponse(Response.construct(output=output).output, Usage(requests=1), None)

    def stream_response(self, *_, **__):
        raise AssertionError("it does not stream")
