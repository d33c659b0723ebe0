<resources>
  <clone id="copies">
    <meta_attributes id="copies-meta">
      <nvpair id="copies-promotable" name="promotable" value="true"/>
      <nvpair id="copies-notify" name="notify" value="true"/>
    </meta_attributes>
    <primitive id="r0" class="ocf" provider="linbit" type="drbd">
      <instance_attributes id="r0-parameters">
        <nvpair id="r0-resource" name="drbd_resource" value="r0"/>
      </instance_attributes>
      <operations>
        <op id="r0-start" name="start" interval="0" timeout="240s"/>
        <op id="r0-stop" name="stop" interval="0" timeout="100s"/>
        <op id="r0-promote" name="promote" interval="0" timeout="90s"/>
        <op id="r0-demote" name="demote" interval="0" timeout="90s"/>
        <op id="r0-promoted" name="monitor" interval="10s" timeout="30s" role="Promoted"/>
        <op id="r0-unpromoted" name="monitor" interval="20s" timeout="30s" role="Unpromoted"/>
      </operations>
    </primitive>
  </clone>
  <group id="service">
    <primitive id="store" class="ocf" provider="heartbeat" type="Filesystem">
      <instance_attributes id="store-parameters">
        <nvpair id="store-device" name="device" value="/dev/drbd0"/>
        <nvpair id="store-directory" name="directory" value="/srv/store1"/>
        <nvpair id="store-fstype" name="fstype" value="btrfs"/>
      </instance_attributes>
      <operations>
        <op id="store-start" name="start" interval="0" timeout="60s"/>
        <op id="store-stop" name="stop" interval="0" timeout="60s"/>
        <op id="store-monitor" name="monitor" interval="20s" timeout="40s"/>
      </operations>
    </primitive>
    <primitive id="app" class="ocf" provider="story" type="lxc">
      <instance_attributes id="app-parameters">
        <nvpair id="app-container" name="container" value="app"/>
        <nvpair id="app-lxcpath" name="lxcpath" value="/srv/store1/containers"/>
      </instance_attributes>
      <operations>
        <op id="app-start" name="start" interval="0" timeout="60s"/>
        <op id="app-stop" name="stop" interval="0" timeout="60s"/>
        <op id="app-monitor" name="monitor" interval="10s" timeout="30s"/>
      </operations>
    </primitive>
  </group>
</resources>
