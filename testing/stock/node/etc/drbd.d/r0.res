resource r0 {
    net {
        protocol C;
        cram-hmac-alg sha1;
        shared-secret "stock nodes";
        # An emulated node can miss the default of half a second.
        ping-timeout 50;
    }
    disk { resync-rate 100M; c-plan-ahead 0; }
    on node1 { device /dev/drbd0; disk /dev/vdb; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/vdb; address 10.0.254.2:7788; meta-disk internal; }
}
