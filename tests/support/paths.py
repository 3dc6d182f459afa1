"""Where the repository is, so that no test depends on the depth of its own folder."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MONITORING = ROOT / "docs" / "deploy" / "monitoring"
