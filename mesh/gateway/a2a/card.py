"""The agent card. Anybody can read the skills' names, and a token adds what it may know of them."""

import hashlib

from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill
from a2a.utils.constants import PROTOCOL_VERSION_1_0
from starlette.requests import Request

from mesh.gateway.a2a.parts import JSON, TEXT
from mesh.gateway.a2a.skills import Skill
from mesh.gateway.auth import Caller
from mesh.gateway.state import gateway_of
from mesh.local.values.json_values import json_bytes

RPC_PATH, REST_PATH = "/a2a", "/a2a/rest"
SCHEMAS = "urn:stigmesh:a2a:schemas:1"
"""The optional extension that carries the skills' JSON Schemas, for which A2A has no field."""


def public_card(request: Request) -> AgentCard:
    """Return the card that the gateway's own options give, without asking the mesh."""
    settings = gateway_of(request).settings
    base, names = settings.public_url or str(request.base_url).rstrip("/"), settings.a2a_skills
    card = AgentCard(
        name=settings.a2a_name or names[0],
        description=f"A message goes to the skill that its metadata.skill names, or to {names[0]}.",
        version=hashlib.sha256(json_bytes(names)).hexdigest()[:8],
        supported_interfaces=[
            AgentInterface(
                url=base + path, protocol_binding=binding, protocol_version=PROTOCOL_VERSION_1_0
            )
            for binding, path in (("JSONRPC", RPC_PATH), ("HTTP+JSON", REST_PATH))
        ],
        capabilities=AgentCapabilities(
            streaming=True, push_notifications=False, extended_agent_card=True
        ),
        default_input_modes=[TEXT, JSON],
        default_output_modes=[TEXT, JSON],
        skills=[
            AgentSkill(id=name, name=name, description=f"The skill {name}.", tags=[name])
            for name in names
        ],
    )
    card.security_schemes["token"].http_auth_security_scheme.scheme = "Bearer"
    card.security_requirements.add().schemes.get_or_create("token")
    return card


async def callers_card(caller: Caller) -> AgentCard:
    """Return the card with the skills that a caller may use, their descriptions and schemas."""
    card, grant = public_card(caller.request), caller.client.grant
    schemas = card.capabilities.extensions.add(
        uri=SCHEMAS, description="The JSON Schemas of each skill's data part and result."
    ).params
    for entry in list(card.skills):
        if grant is None or not grant.may_call(entry.id):
            card.skills.remove(entry)
        elif (skill := await Skill.named(caller.client, entry.id)).is_known:
            entry.description = skill.description or entry.description
            entry.input_modes.extend(skill.input_modes)
            schemas[skill.name] = {
                "input": json_bytes(skill.data_schema).decode(),
                "output": json_bytes(skill.output_schema or {}).decode(),
            }
    if len(card.skills) == 1:
        card.description = card.skills[0].description
    return card
