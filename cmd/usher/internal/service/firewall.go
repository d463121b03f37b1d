package service

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// The names of the firewall rules, in the form in which netsh selects them.
const (
	doorRule    = "name=usher-door"
	clusterRule = "name=usher-cluster"
	gossipRule  = "name=usher-gossip" // the cluster port's number, for UDP
)

// parsePeers validates --cluster-from and returns a list for netsh. PowerShell may turn the commas in an argument into spaces.
func parsePeers(values []string) (string, error) {
	peers := strings.Fields(strings.ReplaceAll(strings.Join(values, " "), ",", " "))
	for _, p := range peers {
		if _, err := netip.ParsePrefix(p); err != nil && net.ParseIP(p) == nil {
			return "", command.Usage("write it like 10.0.0.12 or 10.0.0.0/24", "--cluster-from %q is not an IP address or network", p)
		}
	}
	return strings.Join(peers, ","), nil
}

// openPorts allows connections to the listeners. An existing rule is updated, so that it keeps the operator's restrictions.
func (in *installer) openPorts(ctx context.Context, rule, peers string, listeners ...string) error {
	var ports []string
	for _, l := range listeners {
		// A listener on loopback needs no rule.
		if host, port, err := net.SplitHostPort(l); err == nil && host != "localhost" && !net.ParseIP(host).IsLoopback() {
			ports = append(ports, port)
		}
	}
	if len(ports) == 0 {
		return nil
	}

	protocol := "TCP"
	if rule == gossipRule {
		protocol = "UDP"
	}
	list := strings.Join(ports, ",")
	values := []string{"protocol=" + protocol, "localport=" + list}
	if peers != "" {
		values = append(values, "remoteip="+peers)
	}

	verb := []string{"set", "rule", rule, "new"}
	if in.sys.firewall(ctx, "show", "rule", rule) != nil {
		if rule == gossipRule && peers == "" {
			return nil // Gossip works without UDP, so an upgrade need not warn.
		}
		if rule == clusterRule && peers == "" {
			return fmt.Errorf("the firewall may block other nodes: open port %s with usher service install --cluster-from NETWORK", list)
		}
		verb = []string{"add", "rule", rule, "dir=in", "action=allow"}
		// Only the door's rule is limited to the service. Other nodes also connect to the cluster port of usher join, which runs outside
		// the service.
		if rule == doorRule {
			verb = append(verb, "service="+Name)
		}
	}

	if err := in.sys.firewall(ctx, append(verb, values...)...); err != nil {
		return fmt.Errorf("open %s port %s in the firewall yourself: %w", protocol, list, err)
	}
	return nil
}
