"""The former location of the dashboard's routes."""

from ..status.page.web import dashboard_routes as dashboard_routes
