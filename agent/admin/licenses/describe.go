package licenses

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// currentLicense returns the current license and its usage.
func currentLicense(v fsm.View, now time.Time) api.License {
	out := licenseOf(v, v.License(), now)
	if _, last := rest.LastLicenseChange(v); last.Modified != 0 {
		out.Row = rest.RowOf(last)
	}
	for _, t := range v.Twins(fsm.StampOf(now)) {
		out.Twins = append(out.Twins, api.LicenseTwin{
			Cluster: t.Cluster, Name: t.Name, Born: t.Born.Time(), First: t.First.Time(), Last: t.Last.Time(),
		})
	}
	out.Notes = node.Texts(append(Warnings(v, now), DuplicateWarnings(v, now)...))
	if v.License() != nil {
		out.Notes = append(out.Notes, slices.Concat(licenseHints(out), fileNotes(v.License()))...)
	}
	takesSeats := func(a *fsm.Application) bool { return a.Seats }
	if all := v.Applications(); len(out.Seats) > 0 && len(all) > 0 && !slices.ContainsFunc(all, takesSeats) {
		out.Notes = append(out.Notes, "only sessions of the application default take seats; for another one, run usher application set "+
			"NAME --seats")
	}
	if readDifferently(v) {
		out.Notes = append(out.Notes, "the license file would now be interpreted differently, because license.aliases or usher "+
			"changed after it was applied: apply it again")
	}
	return out
}

// licenseOf describes the cluster's usage under the license l, which need not be the current one. A nil l means no license.
func licenseOf(v fsm.View, l *fsm.License, now time.Time) api.License {
	at := fsm.StampOf(now)
	out := api.License{
		Standing: string(l.Standing(at)), Terms: []api.LicenseTerm{}, Unknown: []string{}, Seats: []api.SeatUse{},
		Twins: []api.LicenseTwin{}, Notes: []string{},
		Nodes: api.LicenseNodes{Standby: []api.StandbyNode{}},
	}
	out.Nodes.Active = v.ServingNodes()
	for _, n := range v.Nodes() {
		if n.State == peer.StateStandby && len(n.Engines) > 0 {
			out.Nodes.Standby = append(out.Nodes.Standby, api.StandbyNode{Node: api.Ref{ID: n.ID, Name: n.Name}, Reason: n.StateReason})
		}
	}
	if l == nil {
		out.Limited = fsm.LicenseRequired.In(v)
		return out
	}
	out.Begins, out.Ends, out.Until = l.Begins(at).Time(), l.Ends(at).Time(), l.Until.Time()
	out.Serial, out.Signer, out.By, out.At = l.Serial, l.Signer, l.By, l.At.Time()
	out.Terms, out.Unknown = termsOf(v, l, at), unknownLines(v, l)
	if limit := l.Nodes(at); limit < license.AnyNumber {
		out.Nodes.Limit = limit
	}
	if owned := l.Owned(at); owned.Seats {
		out.Limited, out.Seats = true, seatsOf(v, owned, at)
	}
	return out
}

// termsOf lists what a license grants, without terms that set no limit.
func termsOf(v fsm.View, l *fsm.License, at fsm.Stamp) []api.LicenseTerm {
	out := make([]api.LicenseTerm, 0, len(l.Terms))
	attributes := attributesOf(v, l)
	for i, t := range l.Terms {
		if anyNodes(t) {
			continue
		}
		out = append(out, api.LicenseTerm{
			Kind: string(t.Kind), Count: t.Count, From: t.From.Time(), Until: t.Until.Time(),
			Valid: l.Valid(at) && t.Valid(at), Attribute: attributes[i],
		})
	}
	return out
}

// anyNodes reports whether a term allows an unlimited number of active nodes.
func anyNodes(t fsm.Term) bool { return t.Kind == fsm.CountNodes && t.Count == license.AnyNumber }

// attributesOf returns the attribute name that the license file uses for each term. The state does not store these names. They are
// all "" if the file would now be interpreted differently.
func attributesOf(v fsm.View, l *fsm.License) []string {
	out := make([]string, len(l.Terms))
	if terms, ok := readAgain(v, l); ok && slices.Equal(fsmTerms(terms), l.Terms) {
		for i, t := range terms {
			out[i] = t.Tag
		}
	}
	return out
}

// readAgain parses a stored license file with the current settings and returns its terms.
func readAgain(v fsm.View, l *fsm.License) ([]license.Term, bool) {
	f, err := license.Parse([]byte(l.Text))
	if err != nil {
		return nil, false // Another version of usher stored a file that this one cannot parse.
	}
	aliases, err := license.ParseAliases(fsm.LicenseAliases.In(v))
	if err != nil {
		return nil, false
	}
	terms, err := f.Terms(aliases)
	// Check the terms for acceptance only if they have changed. Unchanged terms stay valid, even if only a more lenient release
	// accepted them.
	if !slices.Equal(fsmTerms(terms), l.Terms) {
		if accepted, err := f.Accept(aliases, l.At.Time()); err == nil {
			return accepted, true
		}
	}
	return terms, err == nil
}

// fileNotes describes the parts of a license file that were stored but not understood. l may be nil.
func fileNotes(l *fsm.License) []string {
	if l == nil {
		return nil
	}
	f, err := license.Parse([]byte(l.Text))
	if err != nil {
		return nil // Another version of usher stored a file that this one cannot parse.
	}
	return f.Notes
}

// unknownLines returns the lines of the license file that usher does not recognize.
func unknownLines(v fsm.View, l *fsm.License) []string {
	out := []string{}
	f, err := license.Parse([]byte(l.Text))
	if err != nil {
		return out // Another version of usher stored a file that this one cannot parse.
	}
	aliases, _ := license.ParseAliases(fsm.LicenseAliases.In(v)) // A malformed setting yields no aliases.
	for _, line := range f.Unused(aliases) {
		out = append(out, line.Raw)
	}
	return out
}

// seatsOf returns the usage of each kind of seat that the license includes or that a user still holds.
func seatsOf(v fsm.View, owned fsm.Owned, at fsm.Stamp) []api.SeatUse {
	count := v.SeatCount(at)
	returning := returningSeats(v, at)
	out := []api.SeatUse{}
	for _, k := range fsm.SeatKinds() {
		use := api.SeatUse{Kind: string(k), Owned: owned.Of(k), Taken: count.Of(k), Returning: returning[k], Free: owned.Room(k, count)}
		switch k {
		case fsm.SeatSession:
			use.Leased = count.LeasedSession
		case fsm.SeatUsage:
			use.Leased = count.LeasedUsage
		}
		if use.Owned+use.Taken+use.Leased > 0 || use.Free > 0 {
			out = append(out, use)
		}
	}
	if owned.Tokens > 0 {
		taken := owned.TokensTaken(count)
		out = append(out, api.SeatUse{Kind: string(fsm.CountTokens), Owned: owned.Tokens, Taken: taken, Free: owned.Tokens - taken})
	}
	return out
}

// returningSeats counts the released seats that are not free yet.
func returningSeats(v fsm.View, at fsm.Stamp) map[fsm.SeatKind]int {
	out := map[fsm.SeatKind]int{}
	for a := range v.Assignments() {
		if a.Free > at {
			out[a.Kind]++
		}
	}
	for h := range v.HeldSeats() {
		if h.Free > at {
			out[fsm.SeatSession]++
		}
	}
	for p := range v.Passes() {
		if s := v.Seat(p.Session); p.Free() > at && (s == nil || s.Pass != p.Created) {
			out[fsm.SeatUsage]++
		}
	}
	return out
}

// nodesOverLimit returns the active nodes that exceed a limit, in the order in which they would go on standby.
func nodesOverLimit(s overview.State, limit int) []placement.EngineNode {
	var nodes []placement.EngineNode
	for _, n := range s.View.Nodes() {
		if n.Serves() {
			nodes = append(nodes, placement.EngineNode{
				ID: n.ID, Name: n.Name, Priority: n.Priority, State: n.State, Lost: s.Peers.Of(n.ID).Status == peer.StatusFailed,
			})
		}
	}
	return placement.Surplus(nodes, max(limit-s.View.SharedServers(), 0))
}

// Warnings describes the problems of the current license for an operator. Use of the license by another cluster is reported
// by DuplicateWarnings instead.
func Warnings(v fsm.View, now time.Time) (out []node.Notice) {
	at, l := fsm.StampOf(now), v.License()
	add := func(about, text string) { out = append(out, node.Notice{About: about, Text: text}) }
	if l == nil {
		if fsm.LicenseRequired.In(v) {
			add("missing", "there is no license, so no session can be opened (license.required): usher license apply FILE")
		}
		return out
	}
	if text := licenseStateText(l, now); text != "" {
		about := string(l.Standing(at))
		// This warning's ID gets no suffix, because a silence that an earlier release stored under that ID most likely refers to it.
		if l.Standing(at) == fsm.LicenseEnding {
			about = ""
		}
		add(about, text+": apply a new license with usher license apply FILE")
	}
	if limit, active := l.Nodes(at), v.ServingNodes(); active > limit {
		add("nodes",
			fmt.Sprintf("the license allows %s, but there are %d: the extra nodes go on standby", fsm.CountNodes.Counted(limit), active))
	}
	if owned, is := l.Owned(at), l.Standing(at); owned.Seats && is != fsm.LicenseExpired && is != fsm.LicenseEarly {
		if text := unusableSeatsText(v, owned); text != "" {
			add("users", text)
		}
		out = append(out, overcommittedSeats(owned, v.SeatCount(at))...)
	}
	return out
}

// licenseStateText describes a license that expires soon, has expired or is not valid yet. Otherwise it returns "".
func licenseStateText(l *fsm.License, now time.Time) string {
	at := fsm.StampOf(now)
	switch l.Standing(at) {
	case fsm.LicenseEnding:
		return licenseEndSubject(l, at) + " " + licenseEndText(l.Ends(at), now)
	case fsm.LicenseExpired:
		return "the license has expired, so no new session can be opened"
	case fsm.LicenseEarly:
		return "the license begins on " + l.Begins(at).Time().Format(overview.TimeFormat) + ", and no new session can be opened before then"
	}
	return ""
}

// licenseEndText formats the time at which a license expires. If that is midnight, it gives the last valid date instead.
func licenseEndText(end fsm.Stamp, now time.Time) string {
	t := end.Time()
	on := "at " + t.Format(overview.TimeFormat)
	if t.Equal(t.Truncate(24 * time.Hour)) {
		on = "after " + t.Add(-time.Second).Format(time.DateOnly)
	}
	switch left := int(t.Sub(now) / (24 * time.Hour)); left {
	case 0:
		return on + ", in less than a day"
	case 1:
		return on + ", in a day"
	default:
		return fmt.Sprintf("%s, in %d days", on, left)
	}
}

// licenseEndSubject returns the start of a sentence that says what expires next: the whole license or some of its terms.
func licenseEndSubject(l *fsm.License, at fsm.Stamp) string {
	next := l.Ends(at)
	var parts []string
	for _, t := range l.Terms {
		if t.Valid(at) && l.EndOf(t) == next {
			parts = append(parts, termText(t))
		}
	}
	if next == l.Until || len(parts) == len(l.Terms) {
		return "the license expires"
	}
	return "a part of the license, " + strings.Join(parts, " and ") + ", expires"
}

// termText describes a license term in words.
func termText(t fsm.Term) string {
	if anyNodes(t) {
		return "any number of active nodes"
	}
	return t.Kind.Counted(t.Count)
}

// nodesOverLimitText says which nodes would go on standby under a limit; "" for none.
func nodesOverLimitText(s overview.State, limit int) string {
	over := nodesOverLimit(s, limit)
	if len(over) == 0 {
		return ""
	}
	names := make([]string, 0, len(over))
	for _, n := range over {
		names = append(names, n.Name)
	}
	verb := " goes on standby"
	if len(names) > 1 {
		verb = " go on standby"
	}
	return fmt.Sprintf("the license allows %s, but there are %d: %s%s", fsm.CountNodes.Counted(limit), limit+len(over),
		strings.Join(names, ", then "), verb)
}

// unusableSeatsText returns a warning if all seats of a license require identified users but the doors do not identify users.
// Otherwise it returns "".
func unusableSeatsText(v fsm.View, o fsm.Owned) string {
	if o.Named+o.Document == 0 || o.Session+o.Usage+o.Tokens > 0 || fsm.UserSource.In(v) != fsm.SourceNone {
		return ""
	}
	return "the license only has seats for identified users, but the doors do not identify users: no new session can be opened until " +
		"user.source is set"
}

// overcommittedSeats returns a warning for each kind of seat of which more are taken than the license allows.
func overcommittedSeats(o fsm.Owned, c fsm.SeatCount) (out []node.Notice) {
	for _, k := range fsm.SeatKinds() {
		over, n := -o.Room(k, c), node.Notice{About: "seats " + string(k)}
		switch bought := o.Tokens > 0 && (k == fsm.SeatNamed || k == fsm.SeatUsage); {
		case over <= 0:
			continue
		case o.Of(k) == 0 && !bought:
			n.Text = fmt.Sprintf("the license does not include a kind of seat that is in use (%s): current holders keep "+
				"theirs, but no more are assigned", k.Counted(over))
		default:
			n.Text = fmt.Sprintf("more seats are in use than the license has (%s): current holders keep theirs, but none is "+
				"free until %d are returned", k.Counted(o.Of(k)), over+1)
		}
		out = append(out, n)
	}
	return out
}

// DuplicateWarnings returns a warning for each other cluster that has proved that it uses the same license, including the
// consequences.
func DuplicateWarnings(v fsm.View, now time.Time) (out []node.Notice) {
	for _, t := range v.Twins(fsm.StampOf(now)) {
		text := fmt.Sprintf("the cluster %s (%s) has used the same license since %s, but a license is valid for one cluster only: "+
			"apply a different license to one of them", t.Name, t.Cluster, t.First.Time().Format(overview.TimeFormat))
		if from := v.YieldsFrom(t); from != 0 {
			text += "; otherwise this cluster, which is the newer one, refuses new sessions from " +
				from.Time().Format(overview.TimeFormat) + " on"
		}
		out = append(out, node.Notice{About: "license " + t.Cluster, Text: text})
	}
	return out
}

// licenseHints explains effects of a license that are correct but may be surprising.
func licenseHints(l api.License) []string {
	out := []string{}
	if l.Nodes.Limit > 0 && !slices.ContainsFunc(l.Terms, func(t api.LicenseTerm) bool { return t.Kind == string(fsm.CountNodes) }) {
		out = append(out, "the license does not say how many nodes may be active (NUMBER_OF_CLUSTER_NODES), so only one may be")
	}
	switch {
	case !l.Limited && len(l.Unknown) > 0:
		out = append(out, "usher recognizes no seats in the license, so sessions need none; if an unknown line specifies seats, run "+
			"usher setting set license.aliases TAG=named, then apply the file again")
	case !l.Limited:
		out = append(out, "the license has no seats, so sessions need none")
	// The license is not in force. A warning already says so, so no hint is needed.
	case l.Standing != string(fsm.LicenseValid) && l.Standing != string(fsm.LicenseEnding):
	case !slices.ContainsFunc(l.Seats, func(u api.SeatUse) bool { return u.Free > 0 }):
		out = append(out, "no seat is free: users without one are refused; usher license seats shows who has them")
	}
	return out
}

// readDifferently reports whether the current license file would yield different terms if it were applied now.
func readDifferently(v fsm.View) bool {
	l := v.License()
	if l == nil {
		return false
	}
	terms, ok := readAgain(v, l)
	return ok && !slices.Equal(fsmTerms(terms), l.Terms)
}
