"""Why a guest runs, pauses, sleeps or is rescued, and how long a change may take."""
