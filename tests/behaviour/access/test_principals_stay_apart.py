"""What two principals share through the cache and through idempotency keys."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent, computed = Agent("service"), []


@agent.skill(cache=600)
async def greet(ctx: Context, by_name: bool) -> str:
    computed.append(by_name)
    await ctx.sleep(1)
    return ctx.principal if by_name else "you"


@agent.workflow(cache=600)
async def letter(ctx: Context, by_name: bool) -> str:
    return await ctx.call(greet, by_name=by_name)


@agent.workflow
async def keyed(ctx: Context, name: str) -> str:
    return await ctx.options(key=name).call(greet, by_name=False)


@pytest.mark.parametrize("skill", ["greet", "letter"])
@pytest.mark.parametrize("by_name", [False, True])
def test_a_cached_result_is_shared_unless_its_handlers_have_read_the_principal(skill, by_name):
    computed.clear()
    with LocalMesh(agents=agent) as mesh:
        callers = [(peer, name) for peer in mesh.peers for name in ("ada", "bob")]
        for _ in range(2):  # They first wait for each other, and then find stored results.
            runs = [
                mesh.connect(peer).options(principal=name).submit(skill, by_name=by_name)
                for peer, name in callers
            ]
            assert [it.result() for it in runs] == [it if by_name else "you" for _, it in callers]
        assert len(computed) == (2 if by_name else 1)


def test_joining_the_key_of_another_principal_gives_a_warning():
    with LocalMesh(agents=agent) as mesh:
        for name in ("ada", "ada", "bob"):
            client = mesh.client.options(principal=name)
            runs = [client.options(key="k").submit(greet, by_name=False)]
            runs += [client.submit(keyed, name=key) for key in "abcd"]
            assert [bool(it.outcome().warnings) for it in runs] == [name == "bob"] * 5
