---
# false leaves the host's clock to you, for example if it follows PTP.
sf_manage_time: true
