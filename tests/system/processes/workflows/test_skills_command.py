"""`mesh skills` lists what can be called."""

from tests.support.processes.rig import local_mesh
from tests.support.web import conversations, shop_assistant


def test_each_skill_is_listed_with_its_kind_hosts_and_inputs(tmp_path):
    with local_mesh(tmp_path, 1, [shop_assistant.__file__, conversations.__file__]) as mesh:
        rows = {row["skill"]: row for row in mesh.cli("skills").rows}
        kinds = [rows[name]["kind"] for name in ("shout", "greet", "assistant")]
        assert kinds == ["skill", "workflow", "actor"]
        shout = mesh.cli("skills", "sho").row
        assert (shout["version"], shout["hosts"]) == ("1", ["peer-1"])
        assert shout["inputs"]["times"] == {"type": "integer", "default": 1}
        assert "no hosted skill begins" in mesh.cli("skills", "zebra", expect=1).err
