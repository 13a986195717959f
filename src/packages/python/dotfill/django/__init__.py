"""Add "dotfill.django" to INSTALLED_APPS, and `manage.py migrate` runs online. See `dotfill guide django`."""

from .loop import each
from .operations import Backfill

__all__ = ["Backfill", "each"]
