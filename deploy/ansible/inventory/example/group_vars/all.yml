---
# The playbooks generate passwords and certificates in the folder `secrets` beside hosts.yml.
# For servers of your own, remove the groups mariadb and redis, and set these, best with ansible-vault:
# sf_database_url: mysql+pymysql://fleet:PASSWORD@db-1/fleet
# sf_redis_url: redis://:PASSWORD@db-1:6379/0
sf_node_networks: nat=libvirt:default
