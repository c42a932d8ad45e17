package world

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"raftkv/testbed/bed"
)

// The test bed's own network namespace is a router between the machines. The kernel forwards their
// packets by itself, unless a routing rule of a fault diverts them through the wire.

const (
	routerAddress = "10.0.0.253"
	// allMachines excludes the client's address.
	allMachines = "10.0.0.0/25"
	machinesMax = 127
	wireDevice  = "wire"
)

func configureRouter() error {
	// Diverted packets return through the wire's device, which is not the route to their sender.
	settings := map[string]string{"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0",
		"conf/" + wireDevice + "/rp_filter": "0"}
	for name, value := range settings {
		if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0); err != nil {
			return err
		}
	}
	return ip("link set lo up",
		fmt.Sprintf("link set %s up mtu %d txqueuelen 16384", wireDevice, mtu),
		"route add default table 1 dev "+wireDevice,
		"rule add priority 1 lookup main iif "+wireDevice)
}

// connect creates the network namespace of a machine, and its link to the router.
func connect(m bed.Machine) error {
	name := filepath.Base(m.Namespace())
	if err := ip("netns add "+name,
		fmt.Sprintf("link add %[1]s up type veth peer name eth0 netns %[1]s", name),
		fmt.Sprintf("address add %s peer %s dev %s", routerAddress, m.Address(), name)); err != nil {
		return err
	}
	// Cubic is the default of Linux, but not of every host.
	return m.Do(func() error {
		return ip("link set lo up", "link set eth0 up", "address add "+m.Address()+" dev eth0",
			"route add 10.0.0.0/24 via "+routerAddress+" dev eth0 onlink congctl cubic")
	})
}

// divert adds or deletes the rules that send the packets of a fault through the wire.
func divert(verb string, link bed.Link, priority int64) error {
	rules := map[string]bool{}
	for _, from := range prefixes(link.From) {
		for _, to := range prefixes(link.To) {
			rules["from "+from+" to "+to] = true
			if link.BothWays {
				rules["from "+to+" to "+from] = true
			}
		}
	}
	var commands []string
	for rule := range rules {
		commands = append(commands, fmt.Sprintf("rule %s priority %d %s lookup 1", verb, priority, rule))
	}
	return ip(commands...)
}

func prefixes(machines []bed.Machine) (all []string) {
	if len(machines) == 0 {
		return []string{allMachines}
	}
	for _, m := range machines {
		all = append(all, m.Address())
	}
	return all
}

func ip(commands ...string) error {
	batch := exec.Command("ip", "-batch", "-")
	batch.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if output, err := batch.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q: %w: %s", commands, err, output)
	}
	return nil
}
