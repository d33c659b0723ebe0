<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="store" version="1.0">
<version>1.0</version>
<longdesc lang="en">
High availability for LXC containers on a Btrfs file system replicated by DRBD. Configure it as a
promotable clone with notify=true. An unpromoted instance is a DRBD Secondary. The promoted instance is
Primary, mounts the store and runs the containers listed in the placement file. Fencing must be enabled.
</longdesc>
<shortdesc lang="en">LXC containers on Btrfs on DRBD</shortdesc>
<parameters>
<parameter name="resource" unique="1" required="1">
<longdesc lang="en">The name of the resource in the placement file and in drbd.conf.</longdesc>
<shortdesc lang="en">DRBD resource name</shortdesc>
<content type="string"/>
</parameter>
<parameter name="placement" unique="0" required="0">
<longdesc lang="en">The path of the placement file, which must exist on every node.</longdesc>
<shortdesc lang="en">placement file</shortdesc>
<content type="string" default="/etc/ha-failover/placement.toml"/>
</parameter>
</parameters>
<actions>
<action name="start" timeout="120s"/>
<action name="stop" timeout="180s"/>
<action name="monitor" timeout="60s" interval="20s" role="Unpromoted"/>
<action name="monitor" timeout="60s" interval="10s" role="Promoted"/>
<action name="promote" timeout="180s"/>
<action name="demote" timeout="180s"/>
<action name="notify" timeout="60s"/>
<action name="meta-data" timeout="5s"/>
<action name="validate-all" timeout="30s"/>
</actions>
</resource-agent>
