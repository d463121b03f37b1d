package overview

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TimeFormat is the layout of times in warnings.
const TimeFormat = "2006-01-02 15:04Z"

func (h *Service) listWarnings(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Warning], error) {
	all := warnings(c, h.State(v))
	slices.SortFunc(all, func(a, b api.Warning) int { return cmp.Compare(a.ID, b.ID) })
	return rest.ListOf(w, all, func(w api.Warning) string { return w.ID }, func(w api.Warning) api.Warning { return w }), nil
}

// warnings returns the warnings about the cluster and about the caller, and marks those that are silenced.
func warnings(c *rest.Call, s State) []api.Warning {
	all := slices.Clone(s.warnings()) // Copy the list, which other requests share.
	for _, own := range callerWarnings(c) {
		if !slices.ContainsFunc(all, func(w api.Warning) bool { return w.ID == own.ID }) {
			all = append(all, own)
		}
	}
	for i := range all {
		all[i].Silenced = silenceOf(s.Silence(all[i]))
	}
	return all
}

func (h *Service) warningIn(c *rest.Call, v fsm.View, id string) (api.Warning, bool) {
	all := warnings(c, h.State(v))
	if i := slices.IndexFunc(all, func(w api.Warning) bool { return w.ID == id }); i >= 0 {
		return all[i], true
	}
	return api.Warning{}, false
}

func noWarning(id string) error {
	return rest.NewProblem(404, api.CodeNotFound, fmt.Sprintf("there is no warning %q", excerpt.Of(id, 128)),
		"run usher warning list to see the current warnings")
}

// acknowledgeWarning accepts only warnings about past events. Other warnings should stay visible until their cause is fixed.
func (h *Service) acknowledgeWarning(c *rest.Call, in api.AcknowledgeWarning) (api.Warning, error) {
	v, err := c.Read()
	if err != nil {
		return api.Warning{}, err
	}
	w, ok := h.warningIn(c, v, in.ID)
	switch {
	case !ok:
		return api.Warning{}, noWarning(in.ID)
	case !w.Event:
		return api.Warning{}, rest.NewProblem(409, api.CodeConflict,
			fmt.Sprintf("the warning %s cannot be acknowledged, because it ends automatically when its cause is fixed: %s", w.ID, w.Text),
			cmp.Or(w.Next, "use usher warning silence to hide it until then"))
	}
	if in.Note == "" && w.Acknowledged != nil {
		in.Note = w.Acknowledged.Note // Acknowledging again without a note keeps the earlier note.
	}
	if _, err := c.Propose(&fsm.Acknowledge{Warning: in.ID, Note: in.Note}); err != nil {
		return api.Warning{}, err
	}

	if after, ok := h.warningIn(c, c.View, in.ID); ok {
		return after, nil
	}

	// The failure of an external run ends with its acknowledgment.
	if a := c.View.Acknowledged(in.ID, 0); a != nil {
		w.Acknowledged = &api.Acknowledgement{By: a.By, At: a.At.Time(), Note: a.Note}
	}
	return w, nil
}

// callerWarnings returns a warning if the caller's token expires soon.
func callerWarnings(c *rest.Call) []api.Warning {
	if left := c.Caller.Expires.Sub(c.Now()); c.Caller.Kind != fsm.ActorToken || c.Caller.Expires.IsZero() || left >= api.ExpirySoon {
		return nil
	}
	text := fmt.Sprintf("your token %s expires %s", c.Caller.Name, c.Caller.Expires.UTC().Format(TimeFormat))
	return []api.Warning{NewWarning(api.WarnTokenEnds, api.WarningObject{Kind: "token", Name: c.Caller.Name}, text,
		"usher token rotate "+c.Caller.ID, api.Action{Command: "token rotate", Name: c.Caller.ID})}
}

// critical lists the codes of warnings about conditions that lock users out, prevent all changes, or endanger data.
var critical = []string{api.WarnNewUsersRefused, api.WarnNoState, api.WarnNoQuorum, api.WarnStatesDiffer, api.WarnNobodyGranted,
	api.WarnNoEngine, api.WarnLibraryMissing, api.WarnBackupOverdue, api.WarnApplicationUnavailable, api.WarnDirectInterrupted}

// NewWarning builds a warning and derives its ID and severity. next is the advice, and may be empty. actions are its steps.
func NewWarning(code string, about api.WarningObject, text, next string, actions ...api.Action) api.Warning {
	w := api.Warning{ID: code, Code: code, Severity: api.SeverityWarning, Object: about, Text: text, Next: next, Actions: actions}
	if about.Name != "" {
		w.ID += "/" + about.Name
	}
	if slices.Contains(critical, code) {
		w.Severity = api.SeverityCritical
	}
	return w
}

// ManualWarning is NewWarning for a problem whose advice is a page of the manual.
func ManualWarning(code string, about api.WarningObject, text, page string) api.Warning {
	return NewWarning(code, about, text, "see "+page, api.Action{Page: page})
}

// collectWarnings returns the warnings about the cluster, most urgent first.
func (s State) collectWarnings() []api.Warning {
	nodes := s.Nodes()
	out := slices.Concat(s.newUserWarnings(), s.hiddenCauseWarnings(false), s.outageWarnings())
	out = slices.Concat(out, s.quorumWarnings(), s.linkWarnings(), s.nodeWarnings(nodes), SiteWarnings(Sites(nodes)))
	out = append(out, edgeWarnings(s.edges())...)
	for _, of := range s.deps.Warnings {
		out = append(out, of(s)...)
	}
	out = slices.Concat(out, versionWarnings(nodes), tokenWarnings(s.View, s.Now.Time()))
	if fsm.ClusterHold.In(s.View) {
		out = append(out, ClusterWarning(api.WarnClusterHeld, "unless this is a restore drill, run usher setting unset cluster.hold",
			"the cluster is on hold: it notifies no receivers, orders no certificates and saves no backups")...)
		out[len(out)-1].Actions = []api.Action{{Command: "setting unset", Name: string(fsm.ClusterHold)}}
	}
	for _, n := range s.View.CAWaits() {
		if !s.Alive(n.ID) {
			out = append(out, NewWarning(api.WarnCAWaits, nodeObject(n.Name),
				"the replacement of the certificate authority is waiting for node "+n.Name, "start it or remove it"))
		}
	}
	for _, n := range s.deps.LicenseWarnings(s.View, s.Now.Time()) {
		out = append(out, warningOf(api.WarnLicense, api.WarningObject{Kind: "license"}, n))
	}
	if t := s.View.AlarmTest(s.Now); t != nil {
		out = append(out, ClusterWarning(api.WarnTest, "",
			"this is a test warning that lasts until %s: every receiver should be notified",
			t.Until.Time().Format(TimeFormat))...)
		out[len(out)-1].Since = t.At.Time()
	}
	return append(out, s.LocalWarnings()...)
}

// Warnings returns this node's warnings, without their silences. The list must not be modified.
func (s State) Warnings() []api.Warning { return s.warnings() }

// IsLocal reports whether only one node can see a warning.
func IsLocal(w api.Warning) bool { return slices.Contains(localWarnings, w.Code) }

// LocalWarnings returns the warnings that only this node can see.
func (s State) LocalWarnings() (out []api.Warning) {
	self := nodeObject(rest.RefOf(s.View, s.Self).Name)
	for _, d := range s.Local.Differing {
		name := rest.RefOf(s.View, d).Name
		out = append(out, ManualWarning(api.WarnStatesDiffer, api.WarningObject{Kind: "node", Name: self.Name + "/" + name},
			fmt.Sprintf("the nodes %s and %s have different states, which should never happen", self.Name, name),
			"docs/operate/runbook.md#nodes-have-different-states"))
	}
	if due := s.Local.BackupDue; !due.IsZero() {
		w := NewWarning(api.WarnBackupOverdue, self, "node "+self.Name+" has not completed the backup that it began at "+
			due.UTC().Format(TimeFormat), "check its snapshot directory, and usher node log "+self.Name+" --search snapshot",
			api.Action{Command: "node log", Name: self.Name})
		w.Since = due
		out = append(out, w)
	}
	for _, n := range s.Local.Notices {
		out = append(out, warningOf(api.WarnNotice, nodeObject(cmp.Or(n.Node, self.Name)), n))
	}
	return append(out, s.hiddenCauseWarnings(true)...)
}

// maxAbout keeps IDs within the length that a silence may have.
const maxAbout = 200

// warningOf converts a notice to a warning. The warning's ID names the problem, so that its silence does not apply to another notice
// with the same code and object.
func warningOf(code string, object api.WarningObject, n node.Notice) api.Warning {
	w, about := NewWarning(code, object, n.Text, ""), url.QueryEscape(n.About)
	if len(about) > maxAbout {
		about = fmt.Sprintf("%.*s%.8x", maxAbout, about, sha256.Sum256([]byte(about)))
	}
	if about != "" {
		w.ID += "/" + about
	}
	if n.Critical {
		w.Severity = api.SeverityCritical
	}
	return w
}

func nodeObject(name string) api.WarningObject { return api.WarningObject{Kind: "node", Name: name} }

// ClusterWarning returns a list with one warning about the whole cluster. next is the advice, and may be empty.
func ClusterWarning(code, next, format string, args ...any) []api.Warning {
	return []api.Warning{NewWarning(code, api.WarningObject{Kind: "cluster"}, fmt.Sprintf(format, args...), next)}
}

// newUsersOf reports which doors would currently refuse to open a new session.
func newUsersOf(s State) api.NewUsers {
	out := api.NewUsers{Refused: []api.Refusal{}}
	doors := 0
	for _, n := range s.members() {
		if n.ID != s.Self && s.Peers.Of(n.ID).Status != peer.StatusAlive {
			continue
		}

		doors++
		if why, causes := s.refusalAt(n.ID); why != "" {
			out.Refused = append(out.Refused, api.Refusal{Node: rest.RefOf(s.View, n.ID), Reason: why, Applications: causes.Applications()})
		}
	}
	out.Admitted = doors > len(out.Refused)
	return out
}

// refusalAt returns why a node's door refuses new users, or "".
func (s State) refusalAt(id peer.ID) (why string, causes peer.Causes) {
	if id == s.Self {
		return s.Local.Refuses, s.Local.Shown
	}
	load := s.Peers.Of(id).Load
	return load.Refuses, load.Causes
}

const newUsersPage = "docs/operate/runbook.md#new-users-are-refused"

// newUserWarnings returns one warning if all doors refuse new sessions for the same reason, and otherwise one for each refusing
// door.
func (s State) newUserWarnings() []api.Warning {
	all := s.newUsers()
	if len(all.Refused) == 0 || !s.View.ExpectsUsers() {
		return nil
	}
	first := all.Refused[0].Reason
	if !all.Admitted && !slices.ContainsFunc(all.Refused, func(r api.Refusal) bool { return r.Reason != first }) {
		w := ManualWarning(api.WarnNewUsersRefused, api.WarningObject{Kind: "cluster"}, "new users are refused: "+first, newUsersPage)
		w.Causes = s.Local.Shown
		return []api.Warning{w}
	}
	var out []api.Warning
	for _, r := range all.Refused {
		w := ManualWarning(api.WarnNewUsersRefused, nodeObject(r.Node.Name),
			fmt.Sprintf("new users are refused at the door of %s: %s", r.Node.Name, r.Reason), newUsersPage)
		_, w.Causes = s.refusalAt(r.Node.ID)
		out = append(out, w)
	}
	return out
}

// electionTime is how long the lack of a leader is considered an ordinary election.
const electionTime = 5 * time.Second

func (s State) quorumWarnings() []api.Warning {
	var out []api.Warning
	if s.View.Cluster() == nil {
		out = ClusterWarning(api.WarnNoState, "", "this node has no cluster state yet")
	}
	switch reachable, voters := s.reachableVoters(), len(s.Raft.Voters); {
	case s.starting():
		return append(out, ClusterWarning(api.WarnNoQuorum, "", "this node is starting and has no contact with a central node yet")...)
	case !s.Raft.Quorum && reachable > voters/2 && s.Raft.ContactWithin(electionTime):
		return append(out, ClusterWarning(api.WarnElection, "", "a central node is being elected")...)
	// Gossip notices failures later than Raft and still sees a majority, so the text omits the number of reachable voters, which
	// would mislead.
	case !s.Raft.Quorum && reachable > voters/2:
		return append(out, s.noQuorumWarning("this node has no contact with a central node", reachable, voters))
	case !s.Raft.Quorum:
		return append(out, s.noQuorumWarning(fmt.Sprintf("no quorum: %d of %d voters reachable", reachable, voters), reachable, voters))
	case reachable == voters/2+1 && reachable < voters:
		return append(out, ClusterWarning(api.WarnQuorumAtRisk, "",
			"%d of %d voters reachable: if one more fails, the cluster loses its quorum", reachable, voters)...)
	case voters == 2 && s.reachableNonvoter() != "":
		return append(out, ClusterWarning(api.WarnQuorumAtRisk, "",
			"the cluster has only two voters, so it cannot survive a failure until %s has caught up",
			rest.RefOf(s.View, s.reachableNonvoter()).Name)...)
	case voters == 2:
		return append(out, ClusterWarning(api.WarnQuorumAtRisk, "add a third node, if necessary with --engine none",
			"a cluster with two voters cannot survive a failure")...)
	}
	return out
}

func (s State) noQuorumWarning(text string, reachable, voters int) api.Warning {
	var slow []string
	running := 0
	for _, id := range s.Raft.Voters {
		if s.stalls(id) {
			slow = append(slow, rest.RefOf(s.View, id).Name)
		}
		if s.stalls(id) || s.Alive(id) {
			running++
		}
	}

	w := NewWarning(api.WarnNoQuorum, api.WarningObject{Kind: "cluster"}, text+"; settings, tasks and tokens cannot be changed", "")
	switch {
	case len(slow) > 0 && running > voters/2:
		w.Next, w.Actions = hint.SlowMachines(slow...), []api.Action{{Page: hint.SlowMachinesPage}}
	case reachable > voters/2:
		w.Next = "if this persists, run usher doctor on another node to check that it can reach this one"
	case reachable <= 1:
		w.Next = "start the other voters; if their addresses have changed, restart this agent with --join and one of the new addresses"
	}
	return w
}

// stalls reports whether a node is running but stalls, so that it may seem to be down.
func (s State) stalls(id peer.ID) bool {
	return slices.Contains(s.Local.Stalling, id) && s.Peers.Of(id).Status != peer.StatusLeft
}

func (s State) nodeWarnings(nodes []api.Node) []api.Warning {
	var out []api.Warning
	for _, n := range nodes {
		remove := api.Action{Command: "node remove", Name: n.Name}
		switch unreachable := slices.Contains(s.unreachable, n.ID); {
		// This explains why the node does not respond to heartbeats, so it comes before the cases that suspect the network.
		case s.Peers.Of(n.ID).Status == peer.StatusAlive && s.Peers.Of(n.ID).Load.DiskHangs:
			code := api.WarnNodeSlow
			if unreachable {
				code = api.WarnNodeFailed
			}
			out = append(out, NewWarning(code, nodeObject(n.Name), "node "+n.Name+" is running, but its disk does not respond, so it gets no runs",
				"check the disk of its data directory; its agent exits if a write takes two minutes"))
		case s.stalls(n.ID):
			out = append(out, NewWarning(api.WarnNodeSlow, nodeObject(n.Name),
				"node "+n.Name+" is running, but its agent stalls repeatedly", hint.SlowMachines(n.Name),
				api.Action{Page: hint.SlowMachinesPage}))
		// This node has a quorum, so the central node's heartbeats still arrive. The central node is therefore running, and the
		// usual advice to remove it would be wrong.
		case n.Central && s.Raft.Quorum && (unreachable || n.Status == peer.StatusFailed || n.Status == peer.StatusSuspect):
			code := api.WarnNodeSilent
			if unreachable || n.Status == peer.StatusFailed {
				code = api.WarnNodeFailed
			}
			out = append(out, s.centralWarning(code, n, nodes))
		case n.Status == peer.StatusFailed:
			out = append(out, NewWarning(api.WarnNodeFailed, nodeObject(n.Name), "node "+n.Name+" has failed"+noStandbyText(n, nodes),
				"start it; if it is permanently lost: usher node remove "+n.Name, remove))
		case s.staysStopped(n):
			out = append(out, NewWarning(api.WarnNodeFailed, nodeObject(n.Name),
				"node "+n.Name+" was stopped and has not returned"+noStandbyText(n, nodes),
				"start it; drain a node before a planned stop; if it is no longer needed: usher node remove "+n.Name, remove))
		case s.missesRestart(n):
			out = append(out, NewWarning(api.WarnNodeFailed, nodeObject(n.Name),
				"node "+n.Name+" has not returned from its planned restart",
				"start it; if it is meant to stay down: usher node drain "+n.Name))
		case n.Status != peer.StatusLeft && unreachable:
			// Use the code for a failed node, so that the warning's ID stays the same while the gossip status flaps.
			out = append(out,
				NewWarning(api.WarnNodeFailed, nodeObject(n.Name), "the central node cannot reach node "+n.Name+" at "+n.ClusterAddr,
					"check its agent and its firewall; if its address has changed, restart its agent"))
		case n.Status == peer.StatusSuspect:
			out = append(out, NewWarning(api.WarnNodeSilent, nodeObject(n.Name), "node "+n.Name+" has not responded recently", ""))
		}
		if ends := s.Peers.Of(n.ID).Load.CertificateEnds; !ends.IsZero() && n.Status == peer.StatusAlive {
			w := NewWarning(api.WarnCertificateEnds, nodeObject(n.Name),
				"a door certificate on node "+n.Name+" is valid only until "+ends.UTC().Format(TimeFormat),
				"replace its files, which the agent then reads without a restart")
			if s.Now.Time().After(ends) { // Browsers refuse its hosts, even if the door has valid certificates for others.
				w.Severity = api.SeverityCritical
			}
			out = append(out, w)
		}
		if n.Status == peer.StatusAlive {
			out = append(out, s.engineWarnings(n, s.Peers.Of(n.ID).Load)...)
		}
	}
	return out
}

// centralWarning describes a central node that is running, but unreachable. If only some nodes say so, the fault is more likely theirs.
func (s State) centralWarning(code string, central api.Node, nodes []api.Node) api.Warning {
	var cutOff []string
	isReached := false
	for _, n := range nodes {
		p := s.Peers.Of(n.ID)
		isReporting := p.Status.Running()
		switch {
		case n.Central || !isReporting:
		case slices.Contains(p.Load.Unreachable, central.ID):
			cutOff = append(cutOff, n.Name)
		default:
			isReached = true
		}
	}

	if len(cutOff) > 0 && isReached {
		return NewWarning(code, nodeObject(central.Name),
			strings.Join(cutOff, ", ")+" cannot reach the central node "+central.Name+" at "+central.ClusterAddr+", although other nodes can",
			"check the firewalls of "+central.Name+" and "+cutOff[0]+", and whether the link between them drops large packets")
	}
	return NewWarning(code, nodeObject(central.Name),
		"the central node "+central.Name+" is running, but does not respond at "+central.ClusterAddr,
		"check its firewall and its address, or run usher central move on "+central.Name, api.Action{Command: "central move"})
}

// restartTime is how long a stopped node may take to return. After the same time, a standby node replaces it.
const restartTime = 30 * time.Second

// staysStopped reports whether a node that should be in service has shut down cleanly and has not returned within restartTime. A
// node that an operator took out of service does not count. A node that the cluster itself put on standby, such as one that was
// replaced because it stopped, does count.
func (s State) staysStopped(n api.Node) bool {
	if n.Status != peer.StatusLeft || s.Now.Time().Sub(n.Since) < restartTime {
		return false
	}
	return n.State == peer.StateActive || s.View.Node(n.ID).Waits()
}

// missesRestart reports whether a node has shut down for a planned restart, and has not returned in the time that a reboot may take.
func (s State) missesRestart(n api.Node) bool {
	if n.Status != peer.StatusLeft || n.Restart == nil {
		return false
	}

	// Gossip knows only what happened since this agent started. The absences include what other nodes saw before.
	stopped := cmp.Or(s.deps.Statistics.Absences.StoppedAt(n.ID), n.Since)
	return s.Now.Time().Sub(stopped) >= placement.RestartGrace
}

func versionWarnings(nodes []api.Node) []api.Warning {
	var versions []string
	for _, n := range nodes {
		if n.Status == peer.StatusAlive && n.Version != "" {
			versions = append(versions, n.Version)
		}
	}
	slices.Sort(versions)
	if versions = slices.Compact(versions); len(versions) < 2 {
		return nil
	}
	return ClusterWarning(api.WarnVersionsDiffer, "", "the nodes run different versions of usher: %v", versions)
}

// noStandbyText returns a remark for the warning about a failed active node if there are standby nodes but none of them is alive.
// Otherwise it returns "".
func noStandbyText(n api.Node, nodes []api.Node) string {
	spares := 0
	for _, other := range nodes {
		if other.State == peer.StateStandby {
			if other.Status == peer.StatusAlive {
				return ""
			}
			spares++
		}
	}
	if spares == 0 || n.State != peer.StateActive || len(n.Engines) == 0 {
		return ""
	}
	return ", and no standby node is available to replace it"
}

// localWarnings lists the codes of warnings that only one node can see. The leader cannot tell when they are resolved.
var localWarnings = []string{api.WarnNotice, api.WarnStatesDiffer, api.WarnTokenEnds, api.WarnBackupOverdue}

func (h *Service) silenceWarning(c *rest.Call, in api.SilenceWarning) (api.Warning, error) {
	cmd := &fsm.SilenceWarning{Warning: in.ID, Reason: in.Reason, End: in.End}
	v, err := c.Read()
	if err != nil {
		return api.Warning{}, err
	}
	w, ok := h.warningIn(c, v, in.ID)
	switch {
	// Ending an existing silence is always allowed, even if its warning has disappeared.
	case in.End && v.Silence(in.ID, fsm.StampOf(c.Now())) != nil:
	case !ok && (in.End || in.For <= 0):
		return api.Warning{}, noWarning(in.ID)
	case !ok && whyImpossible(v, in.ID) != "":
		return api.Warning{}, rest.Invalid(
			fmt.Sprintf("no warning can have the ID %q: %s", excerpt.Of(in.ID, 128), whyImpossible(v, in.ID)),
			"write the code and the object, such as node_failed/n3; docs/reference/warnings.md#codes lists the codes")
	case in.For < 0:
		return api.Warning{}, rest.Invalid("the duration of a silence must not be negative", "")
	case in.For > 0:
		cmd.Until = fsm.StampOf(c.Now().Add(in.For.D()))
	case !in.End && IsLocal(w):
		return api.Warning{}, rest.Invalid("only one node sees this warning, so the cluster cannot tell when it is resolved: "+w.Text,
			"specify how long to silence it, such as 24h")
	}

	if ok && !in.End {
		cmd.Causes = silencedCauses(w)
	}
	if _, err := c.Propose(cmd); err != nil {
		return api.Warning{}, err
	}
	if after, ok := h.warningIn(c, c.View, in.ID); ok {
		return after, nil
	}
	return absentWarning(in.ID, c.View.Silence(in.ID, fsm.StampOf(c.Now()))), nil
}

// absentWarning stands for a warning that does not exist now. silence may be nil.
func absentWarning(id string, silence *fsm.Silence) api.Warning {
	return api.Warning{ID: id, Text: id + ", which this node does not see now", Silenced: silenceOf(silence)}
}

// idleSilences returns the silences that belong to none of the present warnings, but would hide a future one.
func idleSilences(s State, present []api.Warning) (out []api.Warning) {
	for _, row := range s.View.Silences() {
		isInForce := s.View.Silence(row.Warning, s.Now) != nil
		if isInForce && !slices.ContainsFunc(present, func(w api.Warning) bool { return w.ID == row.Warning }) {
			out = append(out, absentWarning(row.Warning, row))
		}
	}
	return out
}

// whyImpossible explains why no warning can ever have the given ID, or returns "" if it finds no reason. This catches typos when an
// operator silences a warning that does not exist yet.
func whyImpossible(v fsm.View, id string) string {
	code, object, _ := strings.Cut(id, "/")
	name, problem, _ := strings.Cut(object, "/")
	aboutNode := []string{api.WarnNodeFailed, api.WarnNodeSilent, api.WarnEngineUnhealthy, api.WarnEngineSaturated, api.WarnBackupOverdue,
		api.WarnCAWaits, api.WarnNotice, api.WarnEngineFailing, api.WarnNodeSlow}
	switch {
	case !slices.Contains(api.WarningCodes(), code):
		return "its code is unknown"
	case slices.Contains(aboutNode, code) && !slices.ContainsFunc(v.Nodes(), func(n *fsm.Node) bool { return n.Name == name }):
		return "it names no node of the cluster"
	case code == api.WarnNotice && strings.Trim(problem, "0123456789") == "":
		return "the ID of a notice also names the problem, as in notice/" + name + "/snapshots"
	}
	return ""
}

// silenceOf converts a stored silence to its API form. It returns nil if s is nil.
func silenceOf(s *fsm.Silence) *api.Silence {
	if s == nil {
		return nil
	}
	return &api.Silence{By: s.By, At: s.At.Time(), Until: s.Until.Time(), Reason: s.Reason}
}

// testAlarmDuration is the default duration of a test warning. It is long enough for Prometheus to scrape the node and for the alert to be
// delivered.
const testAlarmDuration = 10 * time.Minute

func (h *Service) testAlarm(c *rest.Call, in api.TestAlarm) (api.AlarmTest, error) {
	cmd := &fsm.TestAlarm{}
	if !in.End {
		if in.For < 0 {
			return api.AlarmTest{}, rest.Invalid("the duration of a test must not be negative", "")
		}
		cmd.Until = fsm.StampOf(c.Now().Add(cmp.Or(in.For.D(), testAlarmDuration)))
	}
	if _, err := c.Propose(cmd); err != nil {
		return api.AlarmTest{}, err
	}
	out := api.AlarmTest{Node: rest.RefOf(c.View, c.Self()), Until: cmd.Until.Time(), MetricsRead: c.LastScrape()}
	if !in.End {
		if all := h.AwaitTest(c); len(all) > 0 {
			out.Receivers = &all
		}
	}
	return out, nil
}

// Timing of EndSilences.
const (
	silencesEvery = 10 * time.Second
	silenceGrace  = time.Minute // how long a warning must be gone before its silence ends, in case it flaps
)

// EndSilences removes open-ended silences once their warnings have been absent for a minute, so that the warnings are shown if they
// recur. It runs on the leader until ctx ends.
func (h *Service) EndSilences(ctx context.Context, propose func(context.Context, fsm.Command) (fsm.Result, error)) error {
	gone := map[string]time.Time{} // when each silenced warning disappeared
	t := time.NewTicker(silencesEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}
		for _, cmd := range h.silencesOver(gone) {
			if _, err := propose(ctx, cmd); err != nil && ctx.Err() == nil {
				h.Log.Warn().Err(err).Msg("cannot end the silence of a resolved warning; will retry")
			}
		}
	}
}

// silencesOver returns the commands that end open-ended silences whose warnings have been absent for silenceGrace. It keeps gone up
// to date, which maps a warning's ID to the time when the warning was first found absent.
func (h *Service) silencesOver(gone map[string]time.Time) []fsm.Command {
	v := h.Backend.View()
	open := slices.DeleteFunc(v.Silences(), func(row *fsm.Silence) bool { return row.Until != 0 })
	if len(open) == 0 {
		clear(gone)
		return nil
	}
	stands := map[string]bool{}
	for _, w := range h.State(v).warnings() {
		stands[w.ID] = true
	}
	var out []fsm.Command
	now := h.Now()
	for _, row := range open {
		since, ok := gone[row.Warning]
		switch {
		case stands[row.Warning]:
			delete(gone, row.Warning)
		case !ok:
			gone[row.Warning] = now
		case now.Sub(since) >= silenceGrace:
			out = append(out, &fsm.SilenceWarning{Warning: row.Warning, End: true, If: fsm.Match(row.Modified)})
		}
	}
	return out
}
