"""The documentation and the arguments of `fleet.cloud.instance`. `action/instance.py` has its code."""

DOCUMENTATION = r"""
module: instance
short_description: Create, change and delete instances
description:
  - Finds an instance by its name, creates it if it is missing, and otherwise changes it in place.
  - An option that is left out keeps its value.
  - An option that is fixed at creation cannot change in place. If it differs, the task fails before it changes
    anything, unless O(replace=true).
  - In check mode, fleet tries a create, a resize or an update as a dry run, so that a refusal fails the task.
author: The fleet authors
extends_documentation_fragment: [fleet.cloud.api, fleet.cloud.api.module]
options:
  name:
    description: The instance's name. With O(uuid), the name that it shall have.
    type: str
  uuid:
    description: Selects an existing instance, for example one of two that have the same name.
    type: str
  namespace:
    description: The instance's namespace. The default is O(api_namespace), and only the admin can name another.
    type: str
  state:
    description:
      - V(present) leaves the power alone; a new instance runs.
      - V(running) also wakes a sleeping instance, and resumes a paused one.
      - V(rebooted) restarts a running instance on every run, and starts any other.
    type: str
    choices: [present, running, stopped, rebooted, absent]
    default: present
  cpus:
    description: The number of vCPUs. Required for a create.
    type: int
  memory_mb:
    description:
      - The memory in MiB. Required for a create.
      - A size that a running guest cannot take applies at its next start, and the task warns of that.
    type: int
  disk_gb:
    description: The root disk in GiB. It can only grow. A new instance gets the smallest disk that holds its image.
    type: int
  pool:
    description:
      - The storage pool of the root disk. Another pool moves the disk.
      - Without it, an instance keeps its pool, and a new one gets the cluster's C(NEW_DISKS_POOL).
    type: str
  data_disks:
    description:
      - Further disks, in any order. They are added, grown and moved in place. A disk that is not listed stays as it is.
    type: list
    elements: dict
    suboptions:
      name:
        description: The guest finds the disk at C(/dev/disk/by-id/virtio-NAME).
        type: str
        required: true
      size_gb:
        description: Its size in GiB, which can only grow. Required for a new disk.
        type: int
      pool:
        description: Its storage pool. A new disk without one gets the cluster's C(NEW_DISKS_POOL).
        type: str
      snapshot:
        description: Whether snapshots hold it. The default for a new disk is V(true).
        type: bool
      state:
        description: V(absent) removes the disk. B(This deletes its data.)
        type: str
        choices: [present, absent]
        default: present
  tags:
    description: The instance's tags.
    type: dict
  purge_tags:
    description: Whether to remove the tags that O(tags) does not list.
    type: bool
    default: true
  metadata:
    description: Free-form data. It replaces the former data.
    type: dict
  node:
    description:
      - Pins the instance to this node. An empty string removes the pin.
      - A drain or a migration can move a pin. The task then leaves it there, unless O(migrate=true).
    type: str
  migrate:
    description: Whether to migrate an instance that is on another node than O(node). Admin only.
    type: bool
    default: false
  migration_bandwidth_mb:
    description: The MiB/s of that migration; 0 means no limit. The default is the cluster's C(MIGRATION_BANDWIDTH_MB).
    type: int
  node_labels:
    description: The labels that its node must have. They replace the former ones.
    type: dict
  placement_rules:
    description: Placement rules in the form of the REST API. They replace the former ones.
    type: list
    elements: dict
  affinity:
    description: The affinity in the form of the REST API. It replaces the former one.
    type: dict
  force:
    description: Whether to store tags and constraints that do not hold where the instances are now.
    type: bool
    default: false
  notes:
    description: Free text, at most 8192 characters. An empty string removes the notes.
    type: str
  protected:
    description:
      - A protected instance cannot be deleted or replaced.
      - Only the admin lifts a protection that the admin has set. The result has its holder in C(protected_by).
    type: bool
  restart:
    description:
      - V(on-failure) starts the guest again after a crash or a panic.
      - Without it, a new instance has the cluster's C(DEFAULT_RESTART), and an existing one keeps its policy.
    type: str
    choices: ["no", on-failure]
  shutdown_seconds:
    description:
      - The time that the guest gets to shut down, at most 3600. A new instance has 60.
      - After it, a stop or a reboot fails, and the guest runs on.
    type: int
  cut_power:
    description:
      - Whether a stop or a reboot cuts the power without asking the guest, like C(fleet instance stop --force).
      - The guest loses what it has not saved.
    type: bool
    default: false
  snapshot_every_seconds:
    description: How often to take a snapshot. V(0) ends the schedule.
    type: int
  snapshot_keep:
    description: The number of scheduled snapshots to keep.
    type: int
  snapshot_policy:
    description: With V(off), no snapshot policy covers the instance. Its own schedule still does.
    type: str
    choices: ["on", "off"]
  image:
    description: The name of the image to boot. Fixed at creation.
    type: str
  cdroms:
    description:
      - The names of up to two ISO images, by drive. An empty string is an empty drive, and V([]) ejects all CD-ROMs.
      - They change in place. A guest without drives gets them at its next start.
      - A create without O(image) and O(snapshot) gives a blank disk of O(disk_gb) to install on.
    type: list
    elements: str
  boot:
    description: If the task starts a stopped instance, that one start boots the CD-ROM in the first drive.
    type: str
    choices: [cdrom]
  os:
    description:
      - A new guest with V(windows) or V(other) gets SATA, e1000e, a tablet and no seed, unless the task says otherwise.
      - V(windows) needs O(clock), and adds Hyper-V enlightenments. A change applies at the next start.
    type: str
    choices: [linux, windows, other]
  disk_bus:
    description: The bus of its disks. A disk that is added later is virtio. A change applies at the next start.
    type: str
    choices: [virtio, sata]
  nic_model:
    description: The model of its network cards. A change applies at the next start.
    type: str
    choices: [virtio, e1000e, vmxnet3]
  firmware:
    description:
      - V(secure) is UEFI with Secure Boot. The default is that of the image, or of the first CD-ROM.
      - A change applies at the next start.
    type: str
    choices: [bios, uefi, secure]
  reset_variables:
    description: Lets a change of O(firmware) to V(secure) replace its UEFI variables, as it must. It does nothing else.
    type: bool
  tpm:
    description: Whether it has a TPM 2.0, which needs UEFI. A change applies at the next start.
    type: bool
  clock:
    description: V(utc), or the time zone of its clock, such as V(Europe/Berlin). A change applies at the next start.
    type: str
  serial:
    description: The serial number in its SMBIOS. Quote a number. A change applies at the next start.
    type: str
  smbios_uuid:
    description: The UUID in its SMBIOS, in place of the instance's uuid; admin only. It applies at the next start.
    type: str
  seed:
    description: Whether it gets a cloud-init seed. By default, Linux from an image does. Fixed at creation.
    type: bool
  tablet:
    description:
      - With a tablet, the pointer on its screen follows exactly. An instance whose disk begins blank has a tablet.
      - A change applies at the next start.
    type: bool
  drives:
    description: Whether it has two drives. A CD-ROM implies them. A change applies at the next start.
    type: bool
  ssh_keys:
    description:
      - Public SSH keys. An entry may be the content of a file with several.
      - Fixed at creation; their order and their comments do not count.
    type: list
    elements: str
  user_data:
    description: User data for cloud-init. Fixed at creation. A diff shows only its SHA-256.
    type: str
  networks:
    description:
      - The names of its networks. The default is the node's first one that the namespace may join.
      - They change in place if the instance is stopped, or with O(state=stopped). O(replace=true) replaces it instead.
    type: list
    elements: str
  fixed_addresses:
    description:
      - For some of O(networks), their C(mac), C(addresses), C(gateways), C(dns) and C(search) domains.
      - An interface keeps C(mac). The others change in place, and apply at the guest's next start.
      - Other C(addresses) need a stopped instance.
    type: dict
  floating_addresses:
    description: For some of its networks, the list of further addresses that pass the filter. Only for the admin.
    type: dict
  filters:
    description: For some of its networks, whether the filter is on. Only for the admin.
    type: dict
  max_cpus:
    description: The limit up to which a running guest can get more vCPUs. Fixed at creation.
    type: int
  max_memory_mb:
    description: The limit up to which a running guest can get more memory. Fixed at creation.
    type: int
  region:
    description: The region of its node. Fixed at creation.
    type: str
  arch:
    description: V(amd64) or V(arm64). The default is that of the image. Fixed at creation.
    type: str
  gpus:
    description: The number of GPUs, or of slices with O(gpu_profile). Fixed at creation.
    type: int
  gpu_kind:
    description: The kind of its GPUs. Fixed at creation.
    type: str
  gpu_profile:
    description: The MIG profile of its slices. Fixed at creation.
    type: str
  custom_resources:
    description: The amounts of custom resources, by name. A change is a resize; one that is not listed is given back.
    type: dict
  dedicated:
    description: Give it whole physical cores. A change is a resize, for which it must be stopped.
    type: bool
  huge_pages_mb:
    description: The size of its huge pages, or V(0) for none. A change is a resize, for which it must be stopped.
    type: int
    choices: [0, 2, 1024]
  disk_iops:
    description:
      - Operations a second for all its disks together, or V(0) for no limit. Only the admin can change it.
      - A new instance gets the ceiling of its namespace by default.
    type: int
  disk_rate_mb:
    description:
      - MiB/s for all its disks together, or V(0) for no limit. Only the admin can change it.
      - A new instance gets the ceiling of its namespace by default.
    type: int
  network_rate_mb:
    description:
      - MiB/s for each interface and direction, or V(0) for no limit. Only the admin can change it.
      - A new instance gets the ceiling of its namespace by default.
    type: int
  sleep_after_idle_seconds:
    description: The idle time after which it goes to sleep. Fixed at creation.
    type: int
  external:
    description: Only reserve the capacity, because the caller creates the machine. Fixed at creation.
    type: bool
  snapshot:
    description: The name or uuid of a snapshot to start from, in place of O(image). Only a create reads it.
    type: str
  strategy:
    description: The placement strategy. Only a create reads it.
    type: str
  wait_for_capacity_seconds:
    description: How long the instance waits if no node has room. Only a create reads it.
    type: int
  stopped:
    description: Whether the create leaves the guest off, without a first boot. Only a create reads it.
    type: bool
  replace:
    description:
      - Whether to replace the instance if an option that is fixed at creation differs. B(This deletes its disks.)
      - The task fails if the instance has a data disk that O(data_disks) does not name.
      - The new instance takes over the options that are left out. The old one is deleted when the new one runs, so
        the fleet needs room for both, and they cannot have the same fixed address.
    type: bool
    default: false
  wait:
    description: Whether to wait until the last operation has ended. A replacement always waits.
    type: bool
    default: true
  wait_for_address:
    description: Whether to wait until a running instance has an address or a forwarded SSH port.
    type: bool
    default: false
  wait_seconds:
    description:
      - The limit of each wait. After it the task fails, and fleet carries on.
      - The wait for a stop or a reboot is longer by O(shutdown_seconds).
    type: int
    default: 600
"""

EXAMPLES = r"""
- name: Run a web server
  fleet.cloud.instance:
    name: web
    image: debian-12
    cpus: 2
    memory_mb: 2048
    disk_gb: 20
    ssh_keys: ["{{ lookup('file', '~/.ssh/id_ed25519.pub') }}"]
    tags: {role: web}
    wait_for_address: true

- name: Add a tag, and keep the others
  fleet.cloud.instance:
    name: web
    tags: {canary: "yes"}
    purge_tags: false

- name: Replace it with one that boots a newer image
  fleet.cloud.instance:
    name: web
    image: debian-13
    replace: true

- name: Add or grow one disk, and delete another
  fleet.cloud.instance:
    name: web
    data_disks:
      - {name: data, size_gb: 100, pool: bulk}
      - {name: scratch, state: absent}

- name: Boot an installer on a blank disk
  fleet.cloud.instance:
    name: box
    cpus: 2
    memory_mb: 2048
    disk_gb: 20
    cdroms: [debian-netinst]
    firmware: uefi

- name: Stop each host of the play, which comes from the inventory plugin
  fleet.cloud.instance:
    uuid: "{{ fleet_uuid }}"
    state: stopped

- name: Delete it
  fleet.cloud.instance:
    name: web
    state: absent
"""

RETURN = r"""
instance:
  description:
    - The instance with all fields of C(GET /instances/{uuid}), or null if it does not exist.
    - In check mode, the instance as it is now.
  returned: success, and after a failure that leaves an instance
  type: dict
  sample:
    uuid: 0c1d5c1e-8f6b-4a39-9d59-3a1f0d6b7c42
    name: web
    namespace: shop
    state: running
    node: host-a
    addresses: [192.0.2.50]
    tags: {role: web}
problem:
  description: fleet's problem document, with its C(code), and the C(remedies) of a refusal.
  returned: when fleet refuses a request
  type: dict
  sample: {code: out_of_capacity, status: 507}
power_cut:
  description: The guest had panicked, so its power was cut.
  returned: when a stop or a reboot that the task waited for had to do that
  type: bool
"""
