package doctor

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm/peer"
)

// connections returns two report lines for each other node: one for connections to it and one for connections from it.
func connections(f Facts) []api.Line {
	if f.Peers == nil {
		return f.unknown("other nodes")
	}
	if len(f.Peers) == 0 && f.Identity != nil && f.Identity.Joining {
		return one(skipped("other nodes", "the configuration has no join address"))
	}
	if len(f.Peers) == 0 {
		return one(ok("other nodes", "none: this is a single-node cluster").As(api.VerdictWarning,
			"add two voters so that the cluster survives a node failure; they can run with --engine none"))
	}
	var out []api.Line
	for _, p := range f.Peers {
		there, back := "reach "+p.Name, "reached by "+p.Name
		tried := strings.Join(p.Addrs, ", ")
		if failed := cmp.Or(p.Err, p.BackErr); failed != nil && slices.Contains(f.Stalling, p.Name) {
			out = append(out, ok(there, "it is running, but stalls, and a test connection failed: %s", oneLine(failed)).As(api.VerdictWarning,
				hint.SlowMachines(p.Name)).With(api.Action{Page: hint.SlowMachinesPage}))
			continue
		}
		if p.Err != nil {
			out = append(out, ok(there, "cannot connect to %s: %s", tried, oneLine(p.Err)).As(api.VerdictFailed,
				"is "+p.Name+" running, and does the firewall allow connections from this node to its cluster port?"+portCommand(p.Addrs)))
		} else {
			out = append(out, ok(there, "responds at %s", tried))
		}
		out = append(out, p.back(f, back))
	}
	return out
}

// stalls returns a report line if any agent stalls.
func stalls(f Facts) []api.Line {
	if len(f.Stalling) == 0 {
		return nil
	}
	return one(ok("stalls", "the agent stalls repeatedly on %s", strings.Join(f.Stalling, ", ")).As(api.VerdictWarning,
		hint.SlowMachines(f.Stalling...)).With(api.Action{Page: hint.SlowMachinesPage}))
}

// portCommand suggests a shell command that tests the first address, or returns "" if there is no valid address.
func portCommand(addrs []string) string {
	if len(addrs) == 0 {
		return ""
	}
	host, port, err := net.SplitHostPort(addrs[0])
	if err != nil {
		return ""
	}
	return " try: nc -vz " + host + " " + port
}

func (p Peer) back(f Facts, check string) api.Line {
	switch {
	case f.Offline != "":
		return skipped(check, f.Offline)
	case !p.Queried:
		return skipped(check, p.Name+" is unreachable")
	case p.QueryErr != nil:
		return skipped(check, p.Name+" did not respond: "+oneLine(p.QueryErr))
	case p.BackErr != nil:
		return ok(check, "%s cannot connect to this node: %s", p.Name, oneLine(p.BackErr)).As(api.VerdictFailed,
			"check that this machine's firewall allows connections to the cluster port from "+p.Name+
				", and that the advertised address is correct")
	}
	return ok(check, "%s can connect to this node", p.Name)
}

// clock returns the report line that compares this machine's clock with the clocks of the other nodes.
func clock(f Facts) []api.Line {
	const check = "clock"
	if len(f.WrongClocks) > 0 {
		var wrong []string
		for _, c := range f.WrongClocks {
			wrong = append(wrong, c.String())
		}
		return one(ok(check, "%s; the cluster ignores incorrect clocks", strings.Join(wrong, ", and ")).As(api.VerdictFailed,
			"correct the clock on that machine with "+hint.Local().SetClock))
	}
	var seen []Peer
	for _, p := range f.Peers {
		if p.Timed {
			seen = append(seen, p)
		}
	}
	if len(seen) == 0 {
		why := "no other node reported its time"
		if f.Offline != "" {
			why = f.Offline
		}
		return one(skipped(check, why))
	}
	worst := slices.MaxFunc(seen, func(a, b Peer) int { return cmp.Compare(a.minOffset(), b.minOffset()) })
	off := worst.minOffset()
	l := ok(check, "compared with %s: at most %s apart (%s), give or take %s", plural(len(seen), "node"),
		durationText(worst.Offset.Abs()), worst.Name, durationText(worst.Within))
	if off <= ClockWarning {
		return one(l)
	}
	l.Seen = fmt.Sprintf("the clock of %s is %s %s this machine's, give or take %s", worst.Name, durationText(worst.Offset.Abs()),
		direction(worst.Offset), durationText(worst.Within))
	if len(seen) > 1 &&
		slices.MinFunc(seen, func(a, b Peer) int { return cmp.Compare(a.minOffset(), b.minOffset()) }).minOffset() > ClockWarning {
		l.Seen = "this machine's clock differs from every other node's: " + l.Seen
	}
	switch {
	case off > clockUnfit:
		l.Seen += "; a node with an offset this large cannot be the central node"
	case off > ClockFailed:
		l.Seen += "; the cluster no longer uses this clock"
	}
	return one(withVerdict(l, off > ClockFailed, true, "run "+hint.Local().CheckClock+" on both machines, and "+
		"correct the clock that is wrong"))
}

// String describes the clock's node and its offset from the cluster's time.
func (c Clock) String() string {
	whose := "this machine's clock"
	if c.Name != "" {
		whose = "the clock of " + c.Name
	}
	return fmt.Sprintf("%s is %s %s the cluster's time", whose, durationText(c.Ahead.Abs()), direction(c.Ahead))
}

// minOffset returns the smallest possible difference between the two clocks, given the measurement's margin of error.
func (p Peer) minOffset() time.Duration { return max(p.Offset.Abs()-p.Within, 0) }

func direction(d time.Duration) string {
	if d < 0 {
		return "behind"
	}
	return "ahead of"
}

func quorum(f Facts) []api.Line {
	const check = "quorum"
	r := f.Raft
	if r == nil {
		return f.unknown(check)
	}
	// A voter that stalls may miss a dial, but its pulses arrive.
	unreachable := slices.DeleteFunc(slices.Clone(r.Unreachable), func(name string) bool { return slices.Contains(f.Stalling, name) })
	reached := len(r.Voters) - len(unreachable)
	servers := fmt.Sprintf("%d of %d voters reachable", reached, len(r.Voters))
	switch {
	// Without a reachable majority there is no quorum. Raft may still report one, because it notices slightly later than the dials.
	case reached <= len(r.Voters)/2:
		return one(ok(check, "no quorum: %s%s", servers, missing(unreachable)).As(api.VerdictFailed,
			"start the unreachable voters; if most voters and their disks are permanently lost, run usher recover on a remaining one"))
	case !r.Quorum, r.Central == "":
		return one(ok(check, "%s, but there is no central node", servers).As(api.VerdictFailed,
			"wait for an election; if no central node is elected, check the clocks, ports and disks of the voters"))
	case r.LastContact < 0 || r.LastContact > max(contactWarning, r.Patience):
		last := "has never contacted this node"
		if r.LastContact >= 0 {
			last = "last contacted this node " + durationText(r.LastContact) + " ago"
		}
		return one(ok(check, "%s; %s is central, but %s", servers, r.Central, last).As(api.VerdictWarning,
			"see the other checks that mention "+r.Central))
	case len(unreachable) > 0:
		return one(ok(check, "%s%s; %s is central", servers, missing(unreachable), r.Central).As(api.VerdictWarning,
			"start the unreachable voters; if one is permanently lost, run usher node remove NODE and join a replacement"))
	case len(r.Voters) == 2:
		return one(ok(check, "%s; %s is central; a cluster with two voters cannot tolerate a failure", servers,
			r.Central).As(api.VerdictWarning, "add a third voter; it can run with --engine none"))
	}
	role := r.State
	if !r.Voter {
		role += " (non-voter)"
	}
	return one(ok(check, "%s; %s is central; this node is %s", servers, r.Central, role))
}

// sites returns the report lines on this node's site and on the spread of the voters, or nil if there are no sites.
func sites(f Facts) []api.Line {
	s := f.Sites
	if s == nil {
		return nil
	}
	const retag = "set its site with usher node set NODE --add-tag site.NAME"
	own := ok("site", "this node is in site %s", s.Own)
	switch {
	case len(s.Tags) == 0:
		own = ok("site", "this node has no site tag, although other nodes do").As(api.VerdictWarning, retag)
	case len(s.Tags) > 1:
		own = ok("site", "this node has the tags %s; only the first applies", strings.Join(s.Tags, ", ")).As(api.VerdictWarning, retag)
	}
	var shares []string
	for _, site := range s.All {
		shares = append(shares, fmt.Sprintf("%d in %s", site.Voters, site.Label()))
	}
	spread := ok("voters by site", "%s", strings.Join(shares, ", "))
	for _, w := range s.Warnings {
		spread.Seen += "; " + w.Text
		spread = spread.As(api.VerdictWarning, w.Next)
	}
	return []api.Line{own, spread}
}

// sameState returns the report line on whether this node's replicated state matches that of the other Raft members.
func sameState(f Facts) []api.Line {
	const check = "replicated state"
	switch r := f.Raft; {
	case r == nil:
		return f.unknown(check)
	case len(r.Differing) > 0:
		return one(ok(check, "differs from the state on %s", strings.Join(r.Differing, ", ")).As(api.VerdictFailed,
			"see "+statesPage).With(api.Action{Page: statesPage}))
	}
	return one(ok(check, "no differences between nodes detected"))
}

func missing(away []string) string {
	if len(away) == 0 {
		return ""
	}
	return ", unreachable: " + strings.Join(away, ", ")
}

func versions(f Facts) []api.Line {
	const check = "versions"
	if f.Versions == nil {
		return f.unknown(check)
	}
	by := map[string][]string{}
	for _, v := range f.Versions {
		key := fmt.Sprintf("%s (feature level %d)", v.Version, v.Feature)
		if v.Version == "" {
			key = "an unknown version"
		}
		by[key] = append(by[key], v.Node)
	}
	var parts []string
	for key, nodes := range by {
		slices.Sort(nodes)
		parts = append(parts, key+" on "+strings.Join(nodes, ", "))
	}
	slices.Sort(parts)
	l := ok(check, "%s", strings.Join(parts, "; "))
	return one(withVerdict(l, false, len(by) > 1, "this is expected during an upgrade; otherwise upgrade the older nodes, because new "+
		"features require support on every Raft member"))
}

// engines returns the report lines on the health and load of each local engine.
func engines(f Facts) []api.Line {
	const check = "engines"
	switch {
	case f.Engines == nil:
		return f.unknown(check)
	case len(f.Engines) == 0:
		return one(ok(check, "this node has no engines"))
	}
	var out []api.Line
	for _, e := range f.Engines {
		l := ok("engine "+e.Name, "%s at %s", orWord(string(e.Health), "not probed yet"), e.URL)
		if !e.Since.IsZero() && f.Now.After(e.Since) {
			l.Seen += " for " + durationText(f.Now.Sub(e.Since).Truncate(time.Second))
		}
		if e.Err != "" {
			l.Seen += ": " + strings.Join(strings.Fields(e.Err), " ")
		}
		next := "check that the engine is running; to repeat the agent's health probe, run: " + e.ProbeCommand
		if e.IsBusy {
			l.Seen = api.ConditionBusy + strings.TrimPrefix(l.Seen, string(e.Health))
			next = "find out what keeps it busy, or add engines; to repeat the agent's health probe, run: " + e.ProbeCommand
		}

		failure := e.Failure
		if e.IsTripped {
			failure = "did not respond to several requests in a row"
		}
		if failure != "" && e.Health == peer.Healthy {
			l.Seen = "passes its probes at " + e.URL + ", but " + failure
			next = "check the engine's log; usher engine list shows its errors"
		}

		bad := e.Health == peer.Dead || e.Health == peer.Unhealthy || e.IsTripped
		out = append(out, withVerdict(l, bad, e.Health != peer.Healthy || failure != "", next))
		out = append(out, engineLoad(e)...)
		out = append(out, engineAPI(e)...)
		out = append(out, engineIsolation(e)...)
	}
	return out
}

// engineIsolation returns a line on the rules that separate an engine's apps, if it runs apps.
func engineIsolation(e Engine) []api.Line {
	check, i := "engine "+e.Name+", isolation", e.Isolation
	switch {
	case i == nil:
		return nil
	case !i.On:
		return one(ok(check, "off: apps can read each other's files, and call each other as any user").As(api.VerdictWarning,
			"add isolate: true to /etc/usher-apps.yaml and restart usher-apps; see "+isolationPage).With(api.Action{Page: isolationPage}))
	}
	// The rule for Unix sockets causes no warning, because few apps have such sockets, and few kernels have the rule.
	complete := i.Has(engine.RuleFiles) && i.Has(engine.RulePorts) && i.Has(engine.RuleSignals) &&
		!slices.Contains(i.Missing, engine.MissingServices)
	return one(withVerdict(ok(check, "%s", i), false, !complete,
		"provide what the missing rules need, or run only apps that trust each other; see "+isolationPage).With(api.Action{Page: isolationPage}))
}

// engineAPI returns a line on the driver's test call, if it made one.
func engineAPI(e Engine) []api.Line {
	check := "engine " + e.Name + ", API"
	switch {
	case e.APIErr != nil:
		return one(driverFailure(check, e.APIErr, "see the product's guide in docs/qlik", ""))
	case e.API != "":
		return one(ok(check, "%s", e.API))
	}
	return nil
}

// driverFailure returns the warning for a driver's error. next and page apply if the error has no advice of its own.
func driverFailure(check string, err error, next, page string) api.Line {
	seen, ownNext, ownPage := hint.Split(err)
	if ownNext != "" {
		next, page = ownNext, ownPage
	}

	l := ok(check, "%s", strings.Join(strings.Fields(seen), " ")).As(api.VerdictWarning, next)
	if page != "" {
		return l.With(api.Action{Page: page})
	}
	return l
}

// engineLoad returns a line on the source of an engine's load, if the engine has one or should have one.
func engineLoad(e Engine) []api.Line {
	check := "engine " + e.Name + ", load"
	switch {
	case e.Health == peer.Dead:
	case e.LoadErr != nil && e.APIErr != nil && strings.HasSuffix(e.LoadErr.Error(), e.APIErr.Error()): // engineAPI reports this error.
	case e.LoadErr != nil:
		return one(driverFailure(check, e.LoadErr, "check engine.driver: "+loadPage, loadPage))
	case e.Permille >= 1000:
		return one(ok(check, "saturated, according to the driver %s", e.Driver).As(api.VerdictWarning,
			"new sessions go to other engines if possible; if this lasts, add capacity or check what the engine is doing"))
	case e.Driver != "":
		return one(ok(check, "%d %%, from the driver %s", e.Permille/10, e.Driver))
	}
	return nil
}

// users returns a warning for each problem in the settings that identify users.
func users(f Facts) []api.Line {
	var out []api.Line
	for _, a := range f.Users {
		out = append(out, withVerdict(ok(a.About, "%s", a.Seen), false, true, a.Next))
	}
	return out
}

// licenseLines returns the report line for the license, or nil if the cluster neither has nor needs one.
func licenseLines(f Facts) []api.Line {
	const check = "license"
	if f.License == nil {
		return nil
	}
	l := ok(check, "%s", f.License.Standing)
	if w := f.License.Warnings; len(w) > 0 {
		l.Seen = strings.Join(w, "; ")
	}
	return one(withVerdict(l, f.License.Closed, len(f.License.Warnings) > 0, "run usher license show for details"))
}
