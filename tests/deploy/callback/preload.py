"""Ansible forks for each task on each host. This callback loads the filters before that, instead of in every fork."""

import gc

from ansible import constants
from ansible.plugins import loader
from ansible.plugins.callback import CallbackBase


class CallbackModule(CallbackBase):
    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "notification"
    CALLBACK_NAME = "preload"

    def v2_playbook_on_play_start(self, play):
        # The first look-up loads all plugins of its kind.
        loader.filter_loader.get("bool")
        loader.test_loader.get("match")
        # A collection in a fork would copy every page that holds an object.
        gc.freeze()
        gc.set_threshold(20_000)
        # By default, Ansible looks for the results of its forks a thousand times a second.
        constants.DEFAULT_INTERNAL_POLL_INTERVAL = 0.01
