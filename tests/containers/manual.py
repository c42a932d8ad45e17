"""The page of the manual whose commands these tests run."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/ecosystem"))

from pages import Page

PAGE = Page("docs/operations/containers.md")
