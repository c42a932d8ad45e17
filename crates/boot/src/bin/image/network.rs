//! The IPv4 stack and this machine's address, static or from DHCP.

use crate::clock;
use crate::nic::Nic;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use core::time::Duration;
use raft::Instant;
use smoltcp::iface::{Config, Interface, PollResult, SocketHandle, SocketSet};
use smoltcp::socket::dhcpv4;
use smoltcp::wire::Ipv4Cidr;

/// How long to wait for a DHCP server before printing a warning on the console.
const DHCP_WARNING_DELAY: Duration = Duration::from_secs(3);
/// The maximum number of frames in one iteration of the main loop. A flood must not keep the timers
/// from running.
const FRAMES_MAX: usize = 64;

/// The card, the stack and all sockets.
pub struct Network {
    nic: Nic,
    interface: Interface,
    pub sockets: SocketSet<'static>,
    dhcp: Option<SocketHandle>,
    warn_at: Option<Instant>,
}

impl Network {
    /// Configures the static address, or starts to request an address through DHCP.
    pub fn new(mut nic: Nic, fixed: Option<(Ipv4Addr, u8)>, seed: u64) -> Network {
        let mut config = Config::new(nic.address().into());
        config.random_seed = seed;
        let interface = Interface::new(config, &mut nic, stack_time());
        let mut network = Network { nic, interface, sockets: SocketSet::new(Vec::new()), dhcp: None, warn_at: None };
        if let Some((address, prefix)) = fixed {
            network.set_address(Some(Ipv4Cidr::new(address, prefix)), None);
            print_line!("address {address}/{prefix}, fixed");
        } else {
            let mut socket = dhcpv4::Socket::new();
            let mut retries = socket.get_retry_config();
            retries.discover_timeout = smoltcp::time::Duration::from_secs(1);
            socket.set_retry_config(retries);
            network.dhcp = Some(network.sockets.add(socket));
        }
        network
    }

    /// Returns whether this machine has an address.
    pub fn is_up(&self) -> bool {
        self.interface.ipv4_addr().is_some()
    }

    /// Returns whether frames are left for the next [`Network::receive`].
    pub fn has_frame(&self) -> bool {
        self.nic.has_frame()
    }

    /// Passes received frames to the sockets.
    pub fn receive(&mut self) {
        self.nic.acknowledge();
        let now = stack_time();
        self.interface.poll_maintenance(now);
        for _ in 0..FRAMES_MAX {
            if !self.nic.has_frame() {
                break;
            }
            self.interface.poll_ingress_single(now, &mut self.nic, &mut self.sockets);
        }
        self.follow_dhcp();
    }

    /// Sends the packets that the sockets have queued.
    pub fn transmit(&mut self) {
        let now = stack_time();
        while self.interface.poll_egress(now, &mut self.nic, &mut self.sockets) != PollResult::None {}
    }

    fn follow_dhcp(&mut self) {
        let Some(dhcp) = self.dhcp else { return };
        match self.sockets.get_mut::<dhcpv4::Socket>(dhcp).poll() {
            Some(dhcpv4::Event::Configured(dhcpv4::Config { address, router, .. })) => {
                self.set_address(Some(address), router);
                self.warn_at = None;
                print_line!("address {address}, from DHCP");
            }
            Some(dhcpv4::Event::Deconfigured) => {
                self.set_address(None, None);
                self.warn_at = Some(clock::now() + DHCP_WARNING_DELAY);
            }
            None => {}
        }
        if self.warn_at.take_if(|at| *at <= clock::now()).is_some() {
            print_line!("no address: no DHCP server has responded yet. Start one, or set ip=ADDRESS/PREFIX.");
        }
    }

    fn set_address(&mut self, address: Option<Ipv4Cidr>, router: Option<Ipv4Addr>) {
        self.interface.update_ip_addrs(|addresses| *addresses = address.into_iter().map(Into::into).collect());
        let routes = self.interface.routes_mut();
        routes.remove_default_ipv4_route();
        if let Some(router) = router {
            routes.add_default_ipv4_route(router).expect("the table is empty");
        }
    }
}

fn stack_time() -> smoltcp::time::Instant {
    smoltcp::time::Instant::from_micros((clock::now().as_nanos() / 1000) as i64)
}
