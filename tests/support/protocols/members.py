"""Members as the machines of a peer hear of them, in as few words as a test needs."""

from protocols.signals import MemberDown, MemberUp, SkillAdvert


def up(peer, boot=0, skills=(), labels=(), name="", sick=()):
    """A member with such skills: (name, version), or (name, version, digest)."""
    adverts = tuple(
        SkillAdvert(*skill, *((b"",) if len(skill) == 2 else ()), sick=skill[:2] in sick)
        for skill in skills
    )
    return MemberUp(peer, name, "", 0, boot, adverts, tuple(labels))


def down(peer, reason="dead"):
    return MemberDown(peer, "", 0, reason)
