"""Add "dotfill.django" to INSTALLED_APPS, and `manage.py migrate` runs online. See `dotfill guide tools`."""

from .loop import each
from .operations import Backfill

__all__ = ["Backfill", "each"]
