"""The manual's chatbot, with messages in the form that Anthropic's models and tools give them."""

import re
import runpy
from pathlib import Path

from mesh.testing import LocalMesh

PAGE = Path(__file__).parents[6] / "docs/build/frameworks.md"
MESSAGES = """[
    AIMessage([{"type": "text", "text": "Wait."}, {"type": "tool_use", "id": "1", "name": "look"}]),
    ToolMessage("-3", tool_call_id="1"),
    AIMessage([{"type": "text", "text": "Cold."}]),
]"""


def test_the_chatbot_yields_the_text_of_blocks_and_no_results_of_tools(tmp_path):
    code = re.search(r"# bot.py\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
    code = code.replace('model.invoke(state["messages"])', MESSAGES)
    (file := tmp_path / "bot.py").write_text(f"from langchain_core.messages import *\n{code}")
    with LocalMesh(agents=[runpy.run_path(str(file))["agent"]], peers=1) as mesh:
        assert mesh.client.call("chat", thread_id="a", text="?") == ["Wait.", "Cold."]
        assert mesh.client.call("transcript", thread_id="a") == ["?", "Wait.", "-3", "Cold."]
