# shellcheck shell=bash

# Give pytest the wheel's fixtures without building the wheel, and none of the options or plug-ins of the outer run.
use_fixtures_of_checkout() {
    unset "${!PYTEST_@}"
    export PYTHONPATH=$ROOT/packaging/python PYTHONDONTWRITEBYTECODE=1
    export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTEST_PLUGINS=chronik.pytest_plugin
}
