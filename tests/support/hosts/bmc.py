"""The files of ipmi_sim in /root/bmc, and the fence entry that reaches it."""

PASSWORD = "s3cret-of-bmc"
FENCE = {
    "agent": "fence_ipmilan",
    "options": {
        "ip": "127.0.0.1",
        "ipport": 6230,
        "lanplus": True,
        "cipher": 3,
        "username": "fleet",
        "password": PASSWORD,
    },
}
BMC = {
    "lan.conf": f"""name "bmc"
set_working_mc 0x20
startlan 1
addr 127.0.0.1 6230
priv_limit admin
allowed_auths_admin md5
guid a123456789abcdefa123456789abcdef
endlan
chassis_control "/root/bmc/chassis"
user 2 true "fleet" "{PASSWORD}" admin 10 md5
""",
    "commands": "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n",
    "chassis": """#!/bin/sh
case "$1 $2" in
"get power") echo "power:$(cat /root/bmc/power)" ;;
"set power") echo "$3" > /root/bmc/power ;;
esac
""",
    "power": "1\n",
}
