"""The profile `ci` of this tree, for builds in other workspaces that share its compiled dependencies."""
import json
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def settings(workspace: Path) -> list[str]:
    """Cargo's options for a build in `workspace`.

    `ci` is in `.cargo/config.toml`, which applies to every workspace below the root. But it inherits `release`, which is in the root's
    manifest and so does not. Cargo compiles a dependency again if any setting differs.
    """
    release = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]["release"]
    # Cargo warns of a setting for a package that is absent.
    present = {package["name"] for package in tomllib.loads((workspace / "Cargo.lock").read_text())["package"]}
    tables = {f"profile.release.package.{name}": table for name, table in release.pop("package").items() if name in present}
    tables["profile.release"] = release
    return [f"--config={path}.{key}={json.dumps(value)}" for path, table in tables.items() for key, value in table.items()]
