package door

import (
	"net/http"
	"net/netip"
	"slices"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

// door.allow_networks restricts a site to certain networks. The entry door checks the user's own address, even behind proxies and
// load balancers. The owner trusts that check.

const codeNetwork = "network_not_allowed"

// problemNetwork marks a request from a network that is not allowed. networkProblem builds the page for it.
var problemNetwork = &page.Problem{Status: http.StatusForbidden, Code: codeNetwork, Heading: "Access from your network is not allowed"}

// isFromElsewhere reports whether the request must be refused because of the user's network. Status checks, requests for the public
// keys and provider logouts are allowed from anywhere.
func (r *request) isFromElsewhere() bool {
	return len(r.set.AllowNetworks) > 0 && r.target != toStatus && r.target != toServer && r.target != toKeys && r.signInPage != signin.LogoutPath &&
		!inNetworks(r.client.addr.IP, r.set.AllowNetworks)
}

// networkProblem returns an error page that shows the user's address, which an administrator will need.
func (r *request) networkProblem() *page.Problem {
	pr := *problemNetwork
	pr.Title = "This site is restricted to certain networks, and your address " + string(r.client.addr.Text) + " is not in any of them.\nYou may need to connect to your company's network (VPN) first."
	return &pr
}

// refuseNetwork refuses a request from a network that is not allowed. It logs each address at most once a minute.
func (x *exchange) refuseNetwork() {
	from := x.req.client.addr.Text
	if show, hidden := x.d.damper.See("network "+string(from), x.d.wall()); show {
		x.d.log.Info().Bytes(fieldLogClient, from).Bytes("host", x.req.client.host).Str(fieldLogCode, codeNetwork).Uint64("repeated", hidden).
			Msg("refused a request from a network that is not in door.allow_networks")
	}
	x.refuse(x.req.networkProblem())
}

// endFromElsewhere ends the WebSockets and event streams of users whose network is no longer allowed.
func (d *Door) endFromElsewhere() {
	set := d.settings()
	if !slices.ContainsFunc(set.all(), func(own *Settings) bool { return len(own.AllowNetworks) > 0 }) {
		return
	}
	d.owner.EndConnections(func(engine string, client netip.Addr) bool {
		allowed := set.OfEngine(engine).AllowNetworks
		return len(allowed) > 0 && client.IsValid() && !inNetworks(client, allowed)
	})
}
