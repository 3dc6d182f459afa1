"""All that the integrations patch in the `openai` package, and every internal that they use.

A framework builds its requests itself, and the client has no hook that can change one and send it
again. So clients.py wraps the method that all requests pass. Import this only after `openai`.
"""

from mesh.packages.patching import Library

_openai = Library("openai")

REQUEST = _openai.patch("openai:OpenAI.request", "cast_to options ...")
ASYNC_REQUEST = _openai.patch("openai:AsyncOpenAI.request", "cast_to options ...")
_openai.expect_attributes(
    "openai._models:FinalRequestOptions", "extra_json json_data model_copy url"
)
