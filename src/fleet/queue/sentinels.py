"""Asking the sentinels for the primary. redis-py's error says "No master found", whatever the cause is."""

from typing import Any

import redis
from redis.sentinel import MasterNotFoundError, Sentinel


class LoginRefused(redis.AuthenticationError):
    """Its message is complete."""


class Sentinels(Sentinel):
    def discover_master(self, service_name: str) -> tuple[str, int]:
        refusing = []
        causes = []
        for sentinel in list(self.sentinels):
            options = sentinel.get_connection_kwargs()
            address = f"{options['host']}:{options['port']}"
            try:
                services: Any = sentinel.sentinel_masters()
            except redis.AuthenticationError:
                refusing.append(address)
                continue
            except (redis.ConnectionError, redis.TimeoutError) as error:
                causes.append(f"{address} does not answer: {str(error).rstrip('.').rpartition('. ')[2]}")
                continue
            state = services.get(service_name)
            if state is None:
                causes.append(f"{address} knows only these services: {', '.join(services) or 'none'}")
            elif not self.check_master_state(state, service_name):  # type: ignore[no-untyped-call]
                causes.append(f"{address} says that it is down")
            else:
                # The next look-up then does not wait for a dead sentinel.
                self.sentinels = [sentinel, *(other for other in self.sentinels if other is not sentinel)]
                return state["ip"], state["port"]
        if refusing:
            remedy = "check sentinel_username and sentinel_password in REDIS_URL"
            raise LoginRefused(f"Sentinel at {', '.join(refusing)} refused the login; {remedy}")
        raise MasterNotFoundError(f"no sentinel names a primary for {service_name!r}: {'; '.join(causes)}")
