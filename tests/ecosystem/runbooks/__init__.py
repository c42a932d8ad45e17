"""Performs the procedures of the operations manual on Debian machines, and checks their results.

The commands come from the pages. Where a step is prose, the scenario does what the prose says.
"""

from pages import CHECKOUT, Page

from . import certificates, creation, damage, disasters, membership, package, production

# The longest scenarios are first, so that two at a time finish together.
SCENARIOS = {
    "damage": damage.damage,
    "package": package.package,
    "production": production.production,
    "disasters": disasters.disasters,
    "membership": membership.membership,
    "certificates": certificates.certificates,
    "creation": creation.creation,
    "small": damage.small_clusters,
    "expiry": certificates.expiry,
}


def left_out():
    """Describes the procedures that no scenario has taken from its page."""
    # These steps diagnose hardware that is too slow for its load, which these machines lack.
    Page("docs/operations/troubleshooting.md").steps("log_retained_mib", 4)
    # raftkv/tests/manual/outside_ca.rs performs this procedure.
    Page("docs/operations/certificates.md").block("company-ca.key")

    paths = [CHECKOUT / "docs/operations.md", CHECKOUT / "docs/bootstrap.md"]
    paths += sorted(CHECKOUT.glob("docs/operations/*.md"))
    # The tests in tests/containers/ perform the procedures of containers.md,
    # and raftkv/tests/manual/undo.rs performs those of undo.md.
    pages = [Page(str(it.relative_to(CHECKOUT))) for it in paths if it.name not in ("containers.md", "undo.md")]
    return [procedure for page in pages for procedure in page.left_out()]
