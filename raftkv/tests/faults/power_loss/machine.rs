//! A Linux machine in QEMU that runs one node on ext4.
//!
//! Killing QEMU alone would lose only the guest's page cache. So the disk is served by nbdkit, whose
//! cache keeps each write until the guest flushes it, as the volatile cache of a real disk does.

use crate::common::shell::Background;
use crate::common::{Cluster, RAFTKV, eventually, tool};
use std::fs;

/// A machine that is powered on. Dropping it cuts the power, starting with the disk.
pub(super) struct Machine {
    _disk: Background,
    qemu: Background,
}

/// Builds the initial file system with the server, and a disk with the directory of the only node.
pub(super) fn install(cluster: &mut Cluster) {
    // QEMU forwards the port on the host's loopback interface to this address in the guest.
    let port = cluster.nodes[0].config.listen_client().port();
    cluster.nodes[0].set("node", "listen_client", format!("10.0.2.15:{port}"));
    let (busybox, modules) = (tool("guest", "busybox"), tool("guest", "modules"));
    let (busybox, modules) = (busybox.display(), modules.display());
    fs::write(cluster.path("init"), include_str!("init")).unwrap();
    cluster.sh(&format!(
        r#"mkdir -p root/{{bin,dev,proc,sys,mnt,lib/modules}}
        install init '{busybox}' root/bin/
        strip -o root/bin/raftkv '{RAFTKV}'
        ldd root/bin/raftkv | grep -o '/[^ ]*' | xargs cp --parents --target-directory root
        (cd '{modules}' && find . -name 'virtio*.ko*' -o -name '*failover.ko*' -o -name 'modules.*' |
            xargs cp --parents --target-directory "$OLDPWD/root/lib/modules")
        (cd root && find . | '{busybox}' cpio -o -H newc) > initramfs
        mkfs.ext4 -q -d out/n1 disk 1G"#
    ));
}

impl Machine {
    pub(super) async fn boot(cluster: &Cluster, mount_options: &str) -> Machine {
        cluster.sh("rm -f disk.socket disk.ready");
        let disk =
            "nbdkit --foreground --unix disk.socket --pidfile disk.ready --filter=cache file disk cache=writeback";
        let disk = cluster.spawn(disk, "nbdkit.log");
        eventually("the disk", async || cluster.path("disk.ready").exists().then_some(())).await;
        let (kernel, port) = (tool("guest", "vmlinuz"), cluster.nodes[0].config.listen_client().port());
        let qemu = format!(
            "qemu-system-x86_64 -nodefaults -display none -serial stdio -no-reboot -cpu max -m 1024 \
             -kernel '{}' -initrd initramfs -append 'console=ttyS0 quiet panic=-1 rdinit=/bin/init mount_options={mount_options}' \
             -drive if=virtio,format=raw,file=nbd:unix:disk.socket \
             -nic user,model=virtio-net-pci,ipv6=off,hostfwd=udp:127.0.0.1:{port}-:{port}",
            kernel.display()
        );
        Machine { _disk: disk, qemu: cluster.spawn(&qemu, "out/n1/log") }
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.qemu.0.try_wait().unwrap().is_none()
    }
}
